"""The page of a stock swarm: what differs from one of swarmd."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from playwright.sync_api import Page, expect

from tests.harness.lab.browser import (
    Browser,
    UiServer,
    faults_of,
    require_browser,
    show,
    steps_of_update,
    views_of,
)
from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine

pytestmark = [pytest.mark.engine, pytest.mark.timeout(240)]

CREATE = ("service", "create", "--detach", "--no-resolve-image", "--name")
SLEEP = ("box:latest", "/bin/busybox", "sleep", "1d")


@dataclass(frozen=True)
class Scene:
    """A stock manager and a page that shows it."""

    lan: Lan
    manager: Engine
    page: Page
    browser: Browser


@pytest.fixture(scope="module")
def swarm() -> Iterator[tuple[Lan, Engine, Browser, UiServer]]:
    """Run a stock manager that also runs tasks."""
    require_engine()
    require_browser()
    with Lan() as lan, Engine("stock", lan=lan) as manager:
        import_busybox(manager)
        manager.docker(
            "swarm", "init", "--advertise-addr", manager.ip, "--dispatcher-heartbeat", "1s"
        )
        workstation = lan.host("workstation")
        with (
            UiServer(workstation, manager, "--allow-changes") as server,
            Browser(workstation) as browser,
        ):
            yield lan, manager, browser, server


@pytest.fixture
def scene(swarm: tuple[Lan, Engine, Browser, UiServer]) -> Iterator[Scene]:
    """Open a page for one test. Afterwards, remove the services that the test has left."""
    lan, manager, browser, server = swarm
    yield Scene(lan, manager, browser.visit(server), browser)
    browser.close_profiles()
    for service in manager.docker("service", "ls", "--quiet").stdout.split():
        manager.docker("service", "rm", service)


def test_every_view_works_and_says_what_a_stock_manager_lacks(scene: Scene) -> None:
    errors: list[str] = []
    scene.page.on("pageerror", lambda error: errors.append(str(error)))
    asked: list[str] = []
    scene.page.on("request", lambda request: asked.append(request.url))
    for name in views_of(scene.page):
        show(scene.page, name)
    found = [fault for name in ("join", "audit") for fault in faults_of(scene.page, name)]
    assert not found, "\n".join(found)
    assert not errors
    assert not [url for url in asked if "/swarmd/" in url]
    expect(scene.page.locator("header .user")).to_have_count(0)
    for view, missing in (
        ("audit", "Docker Engine keeps no audit log"),
        ("cluster", "Docker Engine does not report when each expires"),
        ("join", "Only swarmd managers can create tokens with limits"),
    ):
        expect(show(scene.page, view)).to_contain_text(missing)


def test_tasks_are_followed_without_a_stream_of_their_changes(scene: Scene) -> None:
    scene.manager.docker(*CREATE, "web", "--replicas", "2", *SLEEP)
    running = show(scene.page, "topology").locator("[title^='web.'][data-state=running]")
    expect(running).to_have_count(2)
    scene.manager.docker("service", "scale", "--detach", "web=3")
    expect(running).to_have_count(3)
    scene.manager.docker("service", "rm", "web")
    expect(running).to_have_count(0)


def test_tasks_are_read_after_an_event_without_the_usual_pause(scene: Scene) -> None:
    """The pause of one second never ends here."""
    endless = "const set = setTimeout; setTimeout = (call, ms) => ms === 1000 ? 0 : set(call, ms);"
    with (
        UiServer(scene.lan.host("workstation"), scene.manager) as server,
        scene.page.context.new_page() as page,
    ):
        page.add_init_script(endless)
        page.goto(server.address)
        page.wait_for_selector("html[data-live=yes]")
        with page.expect_request(lambda one: "/tasks?filters" in one.url):
            scene.manager.docker(*CREATE, "soon", "--replicas", "0", *SLEEP)
    scene.manager.docker("service", "rm", "soon")


@pytest.mark.parametrize("role", ["worker", "manager"])
def test_the_permanent_tokens_are_shown_only_to_those_who_may_change(
    scene: Scene, role: str
) -> None:
    token = scene.manager.docker("swarm", "join-token", "-q", role).stdout.strip()
    command = f"docker swarm join --token {token} {scene.manager.ip}:2377"
    expect(show(scene.page, "join")).to_contain_text(command)
    with UiServer(scene.lan.host("workstation"), scene.manager) as reading:
        reader = scene.browser.open(reading.address)
        expect(show(reader, "join")).to_contain_text("This page may only read")
        assert token not in reader.content()


def test_a_worker_joins_by_the_copied_command_takes_part_in_an_update_and_is_lost(
    scene: Scene,
) -> None:
    page, manager = scene.page, scene.manager
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    show(page, "join").get_by_role("button", name="Copy").first.click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    command = page.evaluate("navigator.clipboard.readText()")
    with Engine("second", lan=scene.lan) as second:
        import_busybox(second)
        second.docker(*shlex.split(command)[1:])
        column = show(page, "topology").locator(".column", has_text="second")
        expect(column).to_contain_text("CPU")
        options = ("--replicas", "4", "--update-delay", "1s", "--stop-grace-period", "1s")
        manager.docker(*CREATE, "web", *options, *SLEEP)
        running = page.locator(".column:not(.away) [title^='web.'][data-state=running]")
        expect(running).to_have_count(4)
        update = ("service", "update", "--detach", "--force", "web")
        steps = steps_of_update(running, lambda: manager.docker(*update))
        assert len(steps) > 2, f"the update was seen only in these steps: {steps}"
        expect(column.locator("[data-state=running]").first).to_be_visible()
        second.kill()
        expect(column).to_contain_text("down")
        expect(running).to_have_count(4)
        manager.docker("service", "rm", "web")
