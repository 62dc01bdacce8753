"""The page of a swarm of swarmd with stock workers, in a real browser."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.harness.lab.browser import (
    PHONE,
    Browser,
    UiServer,
    expect_layout,
    faults_of,
    require_browser,
    show,
    steps_of_update,
    views_of,
)
from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine
from tests.harness.lab.quorum import rest
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(240)]

SHELL = "/bin/busybox"
# Markup that would add an element to the page if it were not shown as text.
MARKUP = "<img id=evil src=x>"
TICK = f'i=0; while :; do i=$((i+1)); echo "tick $i. {MARKUP}"; {SHELL} sleep 0.2; done'
SERVE = (SHELL, "sh", "-c", f"trap 'exit 0' TERM; {TICK}")
CREATE = ("service", "create", "--detach", "--no-resolve-image", "--name")
NOWHERE = ("--constraint", "node.labels.disk==none")


@dataclass(frozen=True)
class Scene:
    """A swarm, and the page that shows it."""

    lan: Lan
    manager: Swarmd
    page: Page

    def view(self, name: str) -> Locator:
        """Go to a view by its address."""
        return show(self.page, name)

    def running(self, service: str) -> Locator:
        """Return the blocks of a service's running tasks in the topology."""
        block = f"[data-task][title^='{service}.'][data-state=running]"
        return self.view("topology").locator(f".column:not(.away) {block}")

    @contextlib.contextmanager
    def service(self, name: str, *options: str) -> Iterator[str]:
        """Run a service that writes lines to its log. Yields its id."""
        created = self.manager.ctl(*CREATE, name, *options, "box:latest", *SERVE)
        try:
            yield created.stdout.strip()
        finally:
            rest(self.manager, "DELETE", f"/services/{name}")


@pytest.fixture(scope="module")
def swarm() -> Iterator[tuple[Lan, Swarmd, Browser, UiServer]]:
    """Run a manager without containers, two stock workers, `swarmctl ui` and a browser."""
    require_engine()
    require_browser()
    with (
        Lan() as lan,
        Swarmd("m1", lan=lan) as manager,
        Engine("e1", lan=lan) as one,
        Engine("e2", lan=lan) as two,
    ):
        manager.ctl("init", "--advertise-addr", manager.ip, "--dispatcher-heartbeat", "1s")
        for engine in (one, two):
            import_busybox(engine)
            engine.docker("swarm", "join", "--token", manager.token(), f"{manager.ip}:2377")
        manager.ctl("network", "create", "--driver", "overlay", "--subnet", "10.9.8.0/24", "back")
        workstation = lan.host("workstation")
        with (
            UiServer(workstation, manager, "--allow-changes") as server,
            Browser(workstation) as browser,
        ):
            yield lan, manager, browser, server


@pytest.fixture
def scene(swarm: tuple[Lan, Swarmd, Browser, UiServer]) -> Iterator[Scene]:
    """Open a page for one test. Afterwards, remove the nodes that the test has added."""
    lan, manager, browser, server = swarm
    yield Scene(lan, manager, browser.visit(server))
    browser.close_profiles()
    for node in rest(manager, "GET", "/nodes"):
        if node["Description"].get("Hostname") not in ("m1", "e1", "e2"):
            rest(manager, "DELETE", f"/nodes/{node['ID']}?force=1")


def test_views_have_no_accessibility_faults_and_fit_on_a_phone(scene: Scene) -> None:
    with scene.service("web", "--network", "back") as web:
        pages = [*views_of(scene.page), f"services/{web}", f"services/{web}/log", f"topology/{web}"]
        found = [fault for view in pages for fault in faults_of(scene.page, view)]
    assert not found, "\n".join(found)
    scene.view("audit")  # the last link, on a screen as narrow as a phone's
    expect(scene.page.locator("nav [aria-current]")).to_be_in_viewport(ratio=1)


def test_the_keyboard_is_enough(scene: Scene) -> None:
    """Go to a view, fill in its form, and make a join command without a pointer."""
    page = scene.page
    scene.view("cluster")
    page.reload()
    page.wait_for_selector("html[data-live=yes]")
    expect(page.locator("main h1")).to_be_visible()
    page.keyboard.press("Tab")
    expect(page.locator(":focus")).to_have_text("Skip to the content")
    page.keyboard.press("Enter")
    expect(page.locator("main")).to_be_focused()
    tab_to(page, "Join a node", key="Shift+Tab")
    page.keyboard.press("Enter")
    expect(page.locator("main[data-view=join]")).to_be_focused()
    tab_to(page, "Make the command")
    page.keyboard.press("Enter")
    expect(page.locator("main .command").first).to_contain_text("docker swarm join --token SWMTKN-")
    tab_to(page, "Make another command")
    page.keyboard.press("Enter")
    expect(page.get_by_role("button", name="Make the command")).to_be_visible()


def tab_to(page: Page, text: str, key: str = "Tab") -> None:
    """Press a key until the element with this text has the focus."""
    for _ in range(50):
        page.keyboard.press(key)
        if page.evaluate("document.activeElement.textContent").strip() == text:
            return
    pytest.fail(f"{key} does not reach {text!r}")


def test_a_rolling_update_is_followed_in_steps(scene: Scene) -> None:
    with scene.service("web", "--replicas", "4", "--update-delay", "1s"):
        blocks = scene.running("web")
        expect(blocks).to_have_count(4)
        update = ("service", "update", "--detach", "--force", "web")
        steps = steps_of_update(blocks, lambda: scene.manager.ctl(*update))
        assert len(steps) > 2, f"the update was seen only in these steps: {steps}"


def test_tasks_of_a_killed_worker_are_seen_to_move(scene: Scene) -> None:
    manager = scene.manager
    with Engine("lost", lan=scene.lan) as lost, scene.service("web", "--replicas", "6") as web:
        import_busybox(lost)
        lost.docker("swarm", "join", "--token", manager.token(), f"{manager.ip}:2377")
        expect(scene.running("web")).to_have_count(6)
        manager.ctl("service", "scale", "--detach", "web=9")
        column = scene.view("topology").locator(".column", has_text="lost")
        expect(column.locator("[data-state=running]").first).to_be_visible()
        lost.kill()
        expect(column).to_contain_text("down")
        expect(scene.running("web")).to_have_count(9)
        command = "1 node is down: lost. If it will not return: swarmctl node rm lost"
        expect(scene.view("cluster")).to_contain_text(command)
        tasks = scene.view(f"services/{web}").get_by_role("table").locator("tbody tr")
        expect(tasks).to_have_count(9)
        expect(tasks.filter(has_text="lost")).to_have_count(0)
        scene.view("topology").get_by_role("link", name="lost").click()
        scene.page.get_by_role("button", name="Remove").click()
        scene.page.get_by_role("dialog").get_by_role("button", name="Remove").click()
        expect(column).to_have_count(0)


def test_the_list_of_a_picked_service_does_not_hide_its_task(scene: Scene) -> None:
    scene.page.set_viewport_size(PHONE)
    with scene.service("web", "--constraint", "node.hostname==e2"):
        task = scene.running("web")
        expect(task).to_have_count(1)
        scene.page.locator(".legend a").filter(has_text="web").click()
        expect_layout(
            "the list is below the task",
            lambda above, below: above["y"] + above["height"] <= below["y"],
            task,
            scene.page.locator(".detail"),
        )


def test_markup_from_the_swarm_is_shown_as_text(scene: Scene) -> None:
    """Logs, labels and names come from many people, and may contain markup."""
    manager, page = scene.manager, scene.page
    manager.ctl("node", "update", "--label-add", f"rack={MARKUP}", "e1")
    node = manager.json("node", "inspect", "e1")[0]["ID"]
    expect(scene.view(f"topology/{node}")).to_contain_text(MARKUP)
    with scene.service("web", "--hostname", MARKUP) as web:
        manager.ctl("service", "update", "--detach", "--hostname", f"{MARKUP}2", "web")
        expect(scene.view(f"services/{web}")).to_contain_text(f"{MARKUP}2")
        expect(scene.view(f"services/{web}/log")).to_contain_text(MARKUP)
        expect(page.locator("#evil")).to_have_count(0)


def test_the_cluster_tells_whose_certificate_ends_first(scene: Scene) -> None:
    expect(scene.view("cluster")).to_contain_text(re.compile(r"20\d\d-\d\d-\d\d, of e[12]"))


def test_a_log_is_followed(scene: Scene) -> None:
    with scene.service("web") as web:
        lines = scene.view(f"services/{web}/log").locator(".log li")
        expect(lines.filter(has_text="tick 1.")).to_be_visible()
        number = lines.count()
        expect(lines.nth(number + 5)).to_be_visible()
        expect(scene.page.locator(".log")).to_be_in_viewport(ratio=1)
        scene.page.get_by_label("Filter").fill("nothing")
        expect(lines).to_have_count(0)
        with scene.service("other") as other:
            lines = scene.view(f"services/{other}/log").locator(".log li")
            expect(lines.first).to_be_visible()


def test_each_node_says_why_it_refuses_a_task(scene: Scene) -> None:
    with scene.service("db", *NOWHERE) as database:
        reasons = scene.view("why").locator(f"[data-service='{database}'] .refusals div")
        expect(reasons.filter(has_text="e1 and e2")).to_contain_text("disk")
        assert not list(faults_of(scene.page, "why"))


def test_a_service_is_scaled_with_the_ui(scene: Scene) -> None:
    with scene.service("web") as web:
        main = scene.view(f"services/{web}")
        main.get_by_label("Number of tasks").fill("2")
        main.get_by_role("button", name="Scale").click()
        expect(main.locator(".title")).to_contain_text("2 of 2")


def test_a_node_is_drained_after_a_question(scene: Scene) -> None:
    node = scene.manager.json("node", "inspect", "e2")[0]["ID"]
    picked = scene.view(f"topology/{node}").locator(".detail")
    for answer, shown in (("Cancel", "Drain"), ("Drain", "Activate")):
        picked.get_by_role("button", name="Drain").click()
        scene.page.get_by_role("dialog").get_by_role("button", name=answer).click()
        expect(picked.get_by_role("button", name=shown)).to_be_visible()
    picked.get_by_role("button", name="Activate").click()
    expect(picked.get_by_role("button", name="Drain")).to_be_visible()


def test_a_network_shows_the_addresses_of_its_tasks(scene: Scene) -> None:
    with scene.service("web", "--replicas", "2", "--network", "back"):
        row = scene.view("networks").get_by_role("row").filter(has_text="10.9.8.0/24")
        # The gateway, the service, two tasks, and the load balancers of their nodes.
        expect(row).to_contain_text("6 of 254")
        row.get_by_role("link", name="back").click()
        expect(scene.page.locator(".detail tbody tr")).to_have_count(2)
        expect(scene.page.locator(".detail")).to_contain_text("web.2")


def test_audit_and_events_are_filtered_while_typing(scene: Scene) -> None:
    scene.manager.ctl("join-token", "--rotate", "manager")
    main = scene.view("audit")
    rows = main.locator("tbody tr")
    expect(rows.filter(has_text="token-rotate").first).to_be_visible()
    main.get_by_label("Filter").press_sequentially("ROTATE manag")
    expect(rows.filter(has_not_text="token-rotate")).to_have_count(0)
    expect(rows.first).to_contain_text("manager")
    main.get_by_label("Filter").fill("network-create back by uid=")
    expect(rows).to_have_count(1)
    scene.page.set_viewport_size(PHONE)
    details = rows.locator(".text")
    expect_layout("the details are wide", lambda box: box["width"] > PHONE["width"] * 0.8, details)


def test_a_copied_command_joins_a_node_that_appears(scene: Scene) -> None:
    scene.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    main = scene.view("join")
    main.get_by_text("More limits").click()
    main.get_by_label("Labels for the nodes").fill(f"zone={MARKUP}")
    main.get_by_role("button", name="Make the command").click()
    main.get_by_role("button", name="Copy").first.click()
    expect(main.get_by_role("button", name="Copied")).to_be_visible()
    command = scene.page.evaluate("navigator.clipboard.readText()")
    with Engine("e3", lan=scene.lan) as third:
        third.docker(*shlex.split(command)[1:])
        expect(main.locator(".arrivals")).to_contain_text("e3 joined as worker")
        expect(main.locator(".arrivals .good")).to_have_text("ready")
        third.docker("swarm", "leave")
    main.get_by_role("button", name="Make another command").click()
    entry = scene.view("audit").get_by_role("row").filter(has_text="node-join")
    expect(entry.filter(has_text="with token")).to_be_visible()


def test_services_are_grouped_by_stack_and_can_be_searched(scene: Scene) -> None:
    member = ("--label", "com.docker.stack.namespace=shop", "--depends-on", "alone:healthy")
    with scene.service("shop_web", *member) as web, scene.service("alone"):
        main = scene.view("services")
        expect(main.locator("h2")).to_have_text(["Stack shop", "Without a stack"])
        search = main.get_by_label("Search by name, stack or image")
        search.fill("box SHOP")
        expect(main.locator("tbody th")).to_have_text(["shop_web"])
        search.fill("nothing")
        expect(main).to_contain_text("No service matches the filter.")
        search.fill("")
        assert not list(faults_of(scene.page, "services"))
        expect(scene.view(f"services/{web}").locator(".facts")).to_contain_text("alone is healthy")
