"""Real use, schedules, drains, stacks and roles, on the page of a daemon with containers."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Page, Route, expect

from tests.harness.lab.browser import Browser, faults_of, require_browser, show, views_of
from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import Lab
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(240)]

PORT = 8443  # on a host of its own
# Milliseconds until a change must be on the page. Generous, for a busy machine.
SOON = 45_000


@dataclass(frozen=True)
class Scene:
    """A swarm of one node with the service shop_web, and a browser."""

    lab: Lab
    manager: Swarmd
    browser: Browser

    def sign_in(self, name: str, *rights: str) -> Page:
        """Create a user, and open the page with the user's certificate."""
        folder = self.manager.root / name
        self.manager.ctl("user", "create", name, "--role", *rights, "--out", str(folder))
        return self.open_as(name)

    def open_as(self, name: str) -> Page:
        """Open the page with the certificate of an existing user, on new connections."""
        folder, address = self.manager.root / name, f"https://{self.manager.ip}:{PORT}"
        files = {"origin": address, "certPath": folder / "cert.pem", "keyPath": folder / "key.pem"}
        return self.browser.open(address, ignore_https_errors=True, client_certificates=[files])

    def view_of(self, service: str) -> str:
        """Return the address of a service's view."""
        return f"services/{self.lab.get(f'/services/{service}')['ID']}"


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    require_engine()
    require_browser()
    with Lab() as lab:
        args = ("--ui-listen", f"0.0.0.0:{PORT}", "--ui-allow-changes", "--network-service=none")
        manager = lab.node("m", args=args)
        stack = ("--label", "com.docker.stack.namespace=shop")
        lab.service("shop_web", *stack, "--reserve-memory", "64M", "--reserve-cpu", "0.25")
        manager.ctl("user", "create", "ada", "--role=admin", f"--out={manager.root}/ada")
        with Browser(lab.lan.host("workstation")) as browser:
            yield Scene(lab, manager, browser)


@pytest.fixture(autouse=True)
def clean_up(scene: Scene) -> Iterator[None]:
    """Close the pages of a test and remove its services, also if it fails."""
    yield
    scene.browser.close_profiles()
    for service in scene.lab.get("/services"):
        if service["Spec"]["Name"] != "shop_web":
            scene.manager.docker("service", "rm", service["ID"])


@pytest.fixture
def page(scene: Scene) -> Page:
    """Return the page of an admin."""
    return scene.open_as("ada")


def test_real_use_is_beside_the_reservations(scene: Scene, page: Page) -> None:
    scene.lab.wait_running("shop_web")
    used = re.compile(r"CPUs \(0.25 reserved\) and [\d.]+ [KM]iB of memory \(64 MiB reserved\)")
    expect(show(page, scene.view_of("shop_web"))).to_contain_text(used, timeout=SOON)
    for view in ("cluster", "topology"):
        memory = show(page, view).locator(".usage", has_text="Memory")
        expect(memory).to_contain_text(re.compile(r"[MG]iB used.*64 MiB reserved"), timeout=SOON)


def test_a_scheduled_job_shows_its_runs(scene: Scene, page: Page) -> None:
    schedule = ("--mode", "replicated-job", "--label", "swarmd.schedule=@yearly")
    scene.lab.service("dump", *schedule, "--restart-condition", "none", script="exit 3")
    view = show(page, scene.view_of("dump"))
    expect(view).to_contain_text("no run yet", timeout=SOON)
    page.get_by_role("button", name="Run now").click()
    page.get_by_role("dialog").get_by_role("button", name="Run").click()
    runs = view.get_by_role("table", name="Last runs")
    expect(runs).to_contain_text(re.compile(r"failed.*exit \(3\).*a request"), timeout=SOON)
    assert not list(faults_of(page, scene.view_of("dump")))
    listed = show(page, "services").get_by_role("table", name="Schedules")
    expect(listed.get_by_role("img")).to_have_accessible_name("failed")
    expect(show(page, "cluster")).to_contain_text("The last run of dump failed.")
    scene.manager.ctl("service", "rm", "dump")


def test_a_drain_names_what_blocks_it_and_is_cancelled(scene: Scene, page: Page) -> None:
    [task] = scene.lab.wait_running("shop_web")
    picked = show(page, f"topology/{task['NodeID']}").locator(".detail")
    picked.get_by_role("button", name="Drain").click()
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    left = picked.get_by_role("table", name="Drain of m")
    expect(left).to_contain_text(re.compile(r"shop_web\.1blocked.+"), timeout=SOON)
    expect(page.locator(".column.current")).to_contain_text("drainingDrain1 task left")
    expect(show(page, "cluster")).to_contain_text("shop_web.1 cannot move.")
    show(page, f"topology/{task['NodeID']}")
    picked.get_by_role("button", name="Cancel the drain").click()
    expect(left).to_have_count(0, timeout=SOON)
    assert scene.lab.wait_running("shop_web")[0]["ID"] == task["ID"]


@pytest.mark.parametrize(
    ("name", "rights", "shown", "may_change"),
    [
        ("vera", ("viewer",), "viewer", False),
        ("dora", ("deployer", "--stack", "shop"), "deployer of shop", True),
    ],
)
def test_the_page_offers_only_what_the_role_may_do(
    scene: Scene, name: str, rights: tuple[str, ...], shown: str, may_change: bool
) -> None:
    scene.lab.service(f"shop_{name}", "--replicas", "0")  # named like the stack's, but not of it
    scene.lab.service("shop_app", "--label=com.docker.stack.namespace=shop")
    page = scene.sign_in(name, *rights)
    expect(page.locator("header .user")).to_have_text(f"Signed in as {name} {shown}")
    assert "join" not in views_of(page)
    expect(show(page, "join")).to_contain_text("Only admins can add nodes")
    expect(show(page, "audit")).to_contain_text("Only admins read the audit log")
    node = scene.lab.get("/info")["Swarm"]["NodeID"]
    for view, text in ((f"topology/{node}", "Node m"), (scene.view_of(f"shop_{name}"), "uid=0")):
        expect(show(page, view)).to_contain_text(text, timeout=SOON)
        expect(page.locator("main button")).to_have_count(0)
    own = show(page, scene.view_of("shop_app"))
    expect(own.locator("h1")).to_have_text("shop_app", timeout=SOON)
    expect(own.get_by_role("button", name="Scale")).to_have_count(int(may_change))
    if may_change:
        own.get_by_role("button", name="Restart tasks").click()
        page.get_by_role("dialog").get_by_role("button", name="Restart").click()
        # A deployer's first update also gives the service the restricted profile.
        changes = "container labels; capability drop; networks; forced restart"
        expect(
            own.get_by_role("region", name="Who changed it").locator("li").first
        ).to_contain_text(f"{name} changed it: {changes}", timeout=SOON)
    entries = scene.lab.get(f"/swarmd/audit?user={name}")["Entries"]
    assert [entry["Action"] for entry in entries] == ["service-update"] * may_change  # no 403


def test_a_waiting_task_names_its_volume_the_node_and_the_ways_out(scene: Scene) -> None:
    page, ctl = scene.sign_in("vic", "viewer"), scene.manager.ctl
    scene.lab.service("db", "--mount=src=pgdata,dst=/data")
    scene.lab.wait_running("db")
    ctl("node", "update", "--availability=pause", "m")
    try:
        ctl("service", "update", "--detach", "--force", "db")
        shown = show(page, "why")
        expect(shown).to_contain_text("pgdata is on node m, which is paused", timeout=SOON)
        expect(shown).to_contain_text("The task starts when that node can run it")
        expect(shown).to_contain_text("swarmctl volume release pgdata")
    finally:
        ctl("service", "rm", "db")
        ctl("node", "update", "--availability=active", "m")


def test_a_half_failed_release_needs_attention_and_is_rolled_back(
    scene: Scene, page: Page, tmp_path: Path
) -> None:
    def deploy(word: str, script: str, *others: str) -> None:
        quick = {"monitor": "1s", "failure_action": "rollback"}
        common = {"image": "busybox", "network_mode": "bridge", "stop_grace_period": "0s"}
        common |= {"command": "sleep 999", "environment": {"PASSWORD": word}}
        services = dict.fromkeys(others, common | {"scale": 0})
        services["db"] = common | {"volumes": ["data:/data"]}
        services["web"] = common | {"command": script, "deploy": {"update_config": quick}}
        file = tmp_path / "compose.yaml"
        file.write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
        flags = ("--detach", "--prune", "--resolve-image=never", f"--message=release {len(word)}")
        scene.manager.ctl("stack", "deploy", *flags, "-c", str(file), "blog")

    def send_with_old_version(route: Route) -> None:
        route.continue_(url=re.sub(r"version=\d+", "version=1", route.request.url))

    def update_state(service: str) -> str:
        return str(scene.lab.get(f"/services/{service}").get("UpdateStatus", {}).get("State"))

    require_compose()
    deploy("apple", "sleep 999", "cache")
    view = show(page, "services/stack/blog")
    revisions = view.get_by_role("table", name="Revisions of blog")
    expect(revisions).to_contain_text(re.compile("Revision 1succeeded.*release 5"), timeout=SOON)
    deploy("quince", "/missing", "mail")
    notice = "The services of the stack blog are on different revisions"
    expect(show(page, "cluster")).to_contain_text(notice, timeout=SOON)
    show(page, "services").get_by_role("link", name="Stack blog").click()
    expect(revisions).to_contain_text("Revision 2failed", timeout=SOON)
    expect(view).to_contain_text("Change blog_dbEnv[PASSWORD]: (hidden) -> (hidden)", timeout=SOON)
    volumes = view.get_by_role("table", name="Volumes of blog")
    expect(volumes).to_contain_text("blog_datamready", timeout=SOON)
    assert not list(faults_of(page, "services/stack/blog"))

    deployer = scene.sign_in("bea", "deployer", "--stack", "blog")
    show(deployer, "services/stack/blog").get_by_role("button", name="Roll back to 1").click()
    expect(deployer.locator("#news")).to_contain_text("needs the role admin", timeout=SOON)
    deployer.context.close()  # the update ends the user's connections, which a reload could reuse
    scene.manager.ctl("user", "update", "bea", "--stack-rm=blog", "--stack-add=shop")
    deployer = scene.open_as("bea")
    show(deployer, "services/stack/blog")
    expect(deployer.locator("main")).to_contain_text("Revision 2failed", timeout=SOON)
    expect(deployer.locator("main button")).to_have_count(0)
    deployer.context.close()

    # After this, the only version conflict is the one that the test causes.
    wait_until("db is updated", lambda: update_state("blog_db") == "completed", 90)
    revisions.get_by_role("button", name="Roll back to 1").click()
    question = page.get_by_role("dialog")
    expect(question).to_contain_text(re.compile("Remove blog_mail.*Add blog_cache"), timeout=SOON)
    page.route(re.compile(r"/services/\w+/update"), send_with_old_version, times=1)
    question.get_by_role("button", name="Roll back").click()
    expect(revisions).to_contain_text(
        re.compile("Revision 3succeeded.*adarollback to 1"), timeout=SOON
    )
    expect(view).not_to_contain_text(notice)
    services = scene.lab.get("/swarmd/stacks/blog")["Services"]
    assert services == dict.fromkeys(("blog_cache", "blog_db", "blog_web"), 3)
    scene.manager.ctl("stack", "rm", "--detach", "blog")
