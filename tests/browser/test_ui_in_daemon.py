"""The page and its daemon: a daemon that restarts, and one that serves the page itself."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from playwright.sync_api import Error, Page, expect

from tests.harness.ca.tlsfiles import Authority
from tests.harness.lab.browser import Browser, UiServer, require_browser, show
from tests.harness.lab.lan import Host, Lan
from tests.harness.lab.quorum import rest
from tests.harness.lab.swarmds import Swarmd

pytestmark = pytest.mark.netns

PORT = 8443  # on a host of its own
# Windows side by side. A browser has six connections, and one is left for their calls.
WINDOWS = 5
# Hides a tab, or shows it again. Without a screen, the browser would show them all.
HIDE = """value => {
  Object.defineProperty(document, "hidden", { value, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""


@dataclass(frozen=True)
class Scene:
    """A manager that serves the page with mutual TLS, and a browser on another host."""

    manager: Swarmd
    authority: Authority
    browser: Browser
    workstation: Host
    """The browser's host."""

    def serve(self, *options: str) -> UiServer:
        """Return a page of `swarmctl ui` for the same manager."""
        return UiServer(self.workstation, self.manager, *options)


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    require_browser()
    authority = Authority(tmp_path_factory.mktemp("page") / "ca")
    with Lan() as lan:
        ip = lan.host("m1").ip
        files = authority.issue("server", ip)
        tls = ("--tlscacert", authority.ca, "--tlscert", files.cert, "--tlskey", files.key)
        args = ("--engine", "none", "--ui-listen", f"{ip}:{PORT}", *map(str, tls))
        with Swarmd("m1", lan=lan, args=args) as manager:
            manager.ctl("init", "--advertise-addr", manager.ip)
            workstation = lan.host("workstation")
            with Browser(workstation) as browser:
                yield Scene(manager, authority, browser, workstation)


@pytest.fixture(autouse=True)
def close_profiles(scene: Scene) -> Iterator[None]:
    yield
    scene.browser.close_profiles()


def test_the_ui_goes_on_when_its_daemon_has_restarted(scene: Scene) -> None:
    with scene.serve() as server:
        page = scene.browser.open(server.address)
        scene.manager.kill()
        expect(page.locator("header")).to_contain_text("as of")
        expect(page.locator("main")).to_contain_text("m1")
        scene.manager.start()
        scene.manager.ctl("network", "create", "--driver", "overlay", "later")
        expect(show(page, "networks")).to_contain_text("later")
        expect(page.locator("html[data-live=yes]")).to_be_attached()


def test_a_daemon_that_hangs_is_noticed_and_gets_no_change(scene: Scene) -> None:
    create = ("service", "create", "--detach", "--no-resolve-image", "--name", "late", "box:1")
    service = scene.manager.ctl(*create).stdout.strip()
    with scene.serve("--allow-changes") as server:
        page = scene.browser.open(server.address)
        show(page, f"services/{service}")
        os.kill(scene.manager.pid, signal.SIGSTOP)
        try:
            page.get_by_label("Number of tasks").fill("3")
            page.get_by_role("button", name="Scale").click()
            silence = "The daemon has not answered for 10 seconds."
            expect(page.locator("#news")).to_contain_text(f"Not changed: {silence}")
            expect(page.locator("header")).to_contain_text(silence)
        finally:
            os.kill(scene.manager.pid, signal.SIGCONT)
        expect(page.locator("html[data-live=yes]")).to_be_attached()
    found = rest(scene.manager, "GET", "/services/late")["Spec"]["Mode"]
    assert found == {"Replicated": {"Replicas": 1}}
    scene.manager.ctl("service", "rm", "late")


def test_a_change_is_shown_even_if_its_first_reading_fails(scene: Scene) -> None:
    """For example because the managers elect a leader at that moment."""
    with scene.serve() as server:
        page = scene.browser.open(server.address)
        error = {"message": "The swarm does not have a leader."}
        page.route("**/networks?*", lambda route: route.fulfill(status=503, json=error), times=1)
        with page.expect_response("**/networks?*"):
            scene.manager.ctl("network", "create", "--driver", "overlay", "again")
        expect(show(page, "networks")).to_contain_text("again")
        expect(page.locator("html[data-live=yes]")).to_be_attached()


def test_a_change_is_shown_even_if_the_clock_of_the_browser_is_ahead(scene: Scene) -> None:
    with scene.serve() as server, scene.browser.profile() as profile:
        profile.add_init_script("const now = Date.now; Date.now = () => now() + 3_600_000;")
        page = profile.new_page()
        page.goto(server.address)
        page.wait_for_selector("html[data-live=yes]")
        scene.manager.ctl("network", "create", "--driver", "overlay", "ahead")
        expect(show(page, "networks")).to_contain_text("ahead")


def test_the_loss_of_a_majority_is_said_first(scene: Scene) -> None:
    with Lan() as lan, Swarmd("a", lan=lan) as one, Swarmd("b", lan=lan) as other:
        one.ctl("init", "--advertise-addr", one.ip)
        other.ctl("join", "--token", one.token("manager"), f"{one.ip}:2377")
        with UiServer(scene.workstation, one) as server:
            main = show(scene.browser.open(server.address), "cluster")
            expect(main).to_contain_text("none may be lost")
            other.kill()
            notice = main.locator(".notices li").first
            expect(notice).to_contain_text("more than half of the managers")


def test_the_daemon_serves_the_ui_to_those_with_a_certificate(scene: Scene) -> None:
    address = f"https://{scene.manager.ip}:{PORT}"
    files = scene.authority.issue("client")
    known = {"origin": address, "certPath": files.cert, "keyPath": files.key}
    page = scene.browser.open(address, ignore_https_errors=True, client_certificates=[known])
    expect(show(page, "cluster")).to_contain_text("m1")
    expect(show(page, "join")).to_contain_text("This page may only read")
    stranger = scene.browser.profile(ignore_https_errors=True).new_page()
    with pytest.raises(Error, match="net::ERR"):
        stranger.goto(address)


def another(page: Page) -> Page:
    """Open the page once more, in a tab with the same session, and wait until it is live."""
    with page.expect_popup() as opened:
        page.evaluate("void window.open(location.href)")
    opened.value.wait_for_selector("html[data-live=yes]")
    return opened.value


def test_windows_side_by_side_are_all_live(scene: Scene) -> None:
    with scene.serve() as server:
        pages = [scene.browser.open(server.address)]
        while len(pages) < WINDOWS:
            pages.append(another(pages[0]))
        scene.manager.ctl("network", "create", "--driver", "overlay", "wide")
        for page in pages:
            expect(show(page, "networks")).to_contain_text("wide")


def test_a_new_tab_gets_the_session_of_an_open_one(scene: Scene) -> None:
    """As after a click with Ctrl, which gives the new tab nothing of the old one."""
    with scene.serve() as server:
        first = scene.browser.open(server.address)
        second = first.context.new_page()
        second.goto(server.origin)
        expect(second.locator("main")).to_contain_text("m1")


def test_the_ui_is_shown_even_if_the_browser_makes_no_frames(scene: Scene) -> None:
    with scene.serve() as server:
        profile = scene.browser.profile()
        profile.add_init_script("window.requestAnimationFrame = () => 0;")
        page = profile.new_page()
        page.goto(server.address)
        page.wait_for_selector("html[data-live=yes]")


def test_hidden_tabs_make_room_for_others(scene: Scene) -> None:
    with scene.serve() as server:
        pages = [scene.browser.open(server.address)]
        while len(pages) < WINDOWS + 3:
            pages[-1].evaluate(HIDE, True)
            pages.append(another(pages[0]))
        pages[-1].evaluate(HIDE, True)
        pages[0].evaluate(HIDE, False)
        scene.manager.ctl("network", "create", "--driver", "overlay", "tabs")
        expect(show(pages[0], "networks")).to_contain_text("tabs")


def test_a_service_is_scaled_and_updated_with_care(scene: Scene) -> None:
    """A large number needs an answer, a wrong one a sentence, and an image one field."""
    create = ("service", "create", "--detach", "--no-resolve-image", "--name", "web", "box:1")
    with scene.serve("--allow-changes") as server:
        page = scene.browser.open(server.address)
        main = show(page, f"services/{scene.manager.ctl(*create).stdout.strip()}")
        field, news = page.get_by_label("Number of tasks"), page.locator("#news")

        def scale(number: str, answer: str = "") -> None:
            field.fill(number)
            field.press("Enter")
            if answer:
                page.locator("dialog").get_by_role("button", name=answer).click()

        scale("-5")
        expect(news).to_contain_text("fewer than 0")
        expect(field).to_have_value("1")
        scale("150", "Cancel")
        expect(field).to_have_value("1")
        scale("100000000", "Scale")
        expect(news).to_contain_text("at most 100,000 tasks")
        expect(field).to_have_value("1")
        scale("150", "Scale")
        expect(main).to_contain_text("0 of 150")
        page.get_by_role("button", name="Change image").click()
        page.locator("dialog input").fill("box:2")
        page.keyboard.press("Enter")
        page.get_by_role("button", name="Use it anyway").click()
        expect(main.locator(".facts")).to_contain_text("box:2")
        page.get_by_role("button", name="Roll back").click()
        expect(page.locator("dialog .changes")).to_have_text("Imagebox:2box:1")
        page.locator("dialog").get_by_role("button", name="Roll back").click()
        expect(main.locator(".facts")).to_contain_text("box:1")
        scene.manager.ctl("service", "rm", "web")


def test_an_image_gets_the_digest_that_its_registry_has(scene: Scene) -> None:
    create = ("service", "create", "--detach", "--no-resolve-image", "--name", "pin")
    name, digests = "registry.example:5000/a/box", [f"sha256:{letter * 64}" for letter in "ab"]
    service = scene.manager.ctl(*create, f"{name}:latest@{digests[0]}").stdout.strip()

    def image() -> Any:
        spec = rest(scene.manager, "GET", "/services/pin")["Spec"]
        return spec["TaskTemplate"]["ContainerSpec"]["Image"]

    with scene.serve("--allow-changes") as server:
        page = scene.browser.open(server.address)
        show(page, f"services/{service}")

        def change(wanted: str, said: str) -> None:
            page.get_by_role("button", name="Change image").click()
            page.locator("dialog input").fill(wanted)
            page.keyboard.press("Enter")
            expect(page.locator("#news")).to_contain_text(said)

        change(f"{name}:latest", "Nothing was changed")  # the registry cannot be reached
        answer = {"Descriptor": {"digest": digests[1]}}
        page.route(f"**/distribution/{name}:latest/json", lambda route: route.fulfill(json=answer))
        change(name, "pin is updated")
        assert image() == f"{name}:latest@{digests[1]}"
        change(name, "Nothing was changed")
        change("box:2", "Asking the registry")
        expect(page.get_by_role("dialog")).to_contain_text(
            "box:2 could not be resolved in a registry"
        )
        page.get_by_role("button", name="Cancel").click()
        assert image() == f"{name}:latest@{digests[1]}"
    scene.manager.ctl("service", "rm", "pin")


def test_keys_that_are_hit_by_chance_stop_no_service(scene: Scene) -> None:
    """A number is sent with Enter or the button, and one that ends all tasks after a question."""
    create = ("service", "create", "--detach", "--no-resolve-image", "--name", "db")
    service = scene.manager.ctl(*create, "--replicas", "4", "box:1").stdout.strip()
    with scene.serve("--allow-changes") as server:
        page = scene.browser.open(server.address)
        main, sent = show(page, f"services/{service}"), list[Any]()
        page.on("request", lambda one: one.method == "POST" and sent.append(one.post_data_json))
        field = page.get_by_label("Number of tasks")
        for key in ("ArrowDown", "ArrowDown", "Tab"):
            field.press(key)
        field.fill("0")
        field.press("Enter")
        expect(page.get_by_role("dialog")).to_contain_text("Scale db from 4 to 0 tasks?")
        page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
        field.fill("3")
        main.get_by_role("button", name="Scale").click()
        expect(main).to_contain_text("0 of 3")
        assert [one["Mode"]["Replicated"]["Replicas"] for one in sent] == [3]
    scene.manager.ctl("service", "rm", "db")


def test_the_only_manager_without_containers_can_be_neither_activated_nor_demoted(
    scene: Scene,
) -> None:
    node = rest(scene.manager, "GET", "/nodes/m1")["ID"]
    with scene.serve("--allow-changes") as server:
        picked = show(scene.browser.open(server.address), f"topology/{node}").locator(".detail")
        expect(picked).to_contain_text("no container engine")
        expect(picked.get_by_role("button")).to_have_count(0)


def test_permanent_tokens_are_shown_unless_they_are_turned_off(scene: Scene) -> None:
    with scene.serve("--allow-changes") as server:
        page = scene.browser.open(server.address)
        tokens = show(page, "join").get_by_text("Permanent tokens")
        tokens.click()
        expect(page.locator("main")).to_contain_text(scene.manager.token())
        scene.manager.ctl("update", "--permanent-tokens", "deny")
        page.reload()
        page.wait_for_selector("html[data-live=yes]")
        expect(tokens).to_have_count(0)
    scene.manager.ctl("update", "--permanent-tokens", "allow")
