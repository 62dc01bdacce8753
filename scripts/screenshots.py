"""Take the documentation's screenshots of the web UI: `make screenshots`, or FOLDER as argument.

Three real managers, simulated workers and a browser run in network namespaces, so it needs root and
chromium.
"""

from __future__ import annotations

import contextlib
import json
import sys
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Page, expect

from tests.harness.lab.browser import Browser, Colours, UiServer, show
from tests.harness.lab.lan import Host, Lan, wait_until
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

SHOP = "registry.example.com/shop"
SIZES = {"app": (8, 16), "db": (16, 64), "edge": (4, 8)}
WORKERS = ("app-1", "app-2", "app-3", "app-4", "db-1", "db-2", "edge-1", "edge-2")
SCENE = {
    "nodes": [
        {"name": name, "cpus": SIZES[name[:-2]][0], "gib": SIZES[name[:-2]][1]} for name in WORKERS
    ],
    "slow": {f"{SHOP}/web:2.5": 4},
    "failing": {f"{SHOP}/mailer:1.9": "task: non-zero exit (1)"},
}
DATABASE = ("--constraint", "node.labels.disk==ssd", "--reserve-memory", "40G")
UPDATE = ("--update-parallelism", "2", "--update-monitor", "1s")
SERVICES = (
    ("shop_web", f"{SHOP}/web:2.4", "--replicas", "16", "--publish", "443:8443", *UPDATE),
    ("shop_api", f"{SHOP}/api:5.1", "--replicas", "12", "--reserve-memory", "1G"),
    ("shop_worker", f"{SHOP}/worker:5.1", "--replicas", "6", "--reserve-cpu", "2"),
    ("shop_db", "postgres:17", "--replicas", "3", *DATABASE),
    ("shop_mailer", f"{SHOP}/mailer:1.9", "--restart-delay", "1h"),
    ("monitoring_agent", "prom/node-exporter:v1.9.1", "--mode", "global"),
    ("cache", "valkey/valkey:8", "--replicas", "2", "--limit-memory", "4G"),
)
NETWORKS = {"shop": "10.20.0.0/24", "monitoring": "10.30.0.0/26"}
WIDE, FLAT, PHONE = (1280, 800), (1280, 560), (390, 760)
# File, view, window, colours. Together they stay below 300 kB.
PICTURES: tuple[tuple[str, str, tuple[int, int], Colours], ...] = (
    ("topology-light", "topology", FLAT, "light"),
    ("topology-dark", "topology", FLAT, "dark"),
    ("service", "services/{web}", WIDE, "light"),
    ("why", "why", FLAT, "light"),
    ("phone", "cluster", PHONE, "dark"),
)
SOCKET = Path("/run/swarmd/swarmd.sock")
# The pictures show the usual path, which leads to the first manager on this host only.
LINK = f'mount -t tmpfs none /run && mkdir {SOCKET.parent} && ln -s "$1" {SOCKET}'


@contextlib.contextmanager
def managers(lan: Lan) -> Iterator[list[Swarmd]]:
    """Start a swarm of three managers. The first one is the leader."""
    with contextlib.ExitStack() as stack:
        found = [stack.enter_context(Swarmd(f"manager-{n}", lan=lan)) for n in (1, 2, 3)]
        first = found[0]
        first.ctl("init", "--advertise-addr", first.ip)
        for other in found[1:]:
            other.ctl("join", "--token", first.token("manager"), f"{first.ip}:2377")
        yield found


@contextlib.contextmanager
def workers(host: Host, manager: Swarmd) -> Iterator[None]:
    """Run the simulated workers and label two of them."""
    token, scene = manager.root / "token", manager.root / "scene"
    token.touch(0o600)
    token.write_text(manager.token())
    scene.write_text(json.dumps(SCENE))
    program = [sys.executable, str(Path(__file__).with_name("sceneworkers.py"))]
    with host.popen(
        [*program, f"{manager.ip}:2377", str(token), str(scene)],
        stdin=-1,
        env=manager.environment(),
    ) as process:
        wait_until("the workers are ready", lambda: len(manager.node_states()) == len(WORKERS) + 3)
        for name in ("db-1", "db-2"):
            manager.ctl("node", "update", "--label-add", "disk=ssd", name)
        yield
        assert process.stdin is not None
        process.stdin.close()


def fill(manager: Swarmd) -> None:
    """Create networks and services, and begin an update that does not end."""
    for name, subnet in NETWORKS.items():
        manager.ctl("network", "create", "--driver", "overlay", "--subnet", subnet, name)
    common = ("service", "create", "--detach", "--no-resolve-image", "--name")
    for name, image, *options in SERVICES:
        network = "monitoring" if name.startswith("monitoring") else "shop"
        stack = name.partition("_")[0] if "_" in name else ""
        options += [f"--label=com.docker.stack.namespace={stack}"] if stack else []
        manager.ctl(*common, name, "--network", network, *options, image)
    wait_until("shop_web runs", lambda: "16/16" in manager.ctl("service", "ls").stdout)
    update = ("service", "update", "--detach", "--no-resolve-image", "--image")
    manager.ctl(*update, f"{SHOP}/web:2.5", "shop_web")

    def halfway() -> bool:
        with Rest(manager.socket) as rest:
            tasks = rest.call("GET", "/tasks")
        new = [t for t in tasks if t["Spec"]["ContainerSpec"]["Image"] == f"{SHOP}/web:2.5"]
        states = [task["Status"]["State"] for task in new]
        return states.count("running") == 4 and states.count("preparing") == 2

    wait_until("half of shop_web is updated", halfway)


def take(page: Page, web: str, folder: Path) -> None:
    """Write all pictures. `web` is the id of the service that is updated."""
    expect(show(page, "why").locator(".refusals")).to_be_visible(timeout=30_000)
    camera = page.context.new_cdp_session(page)
    for name, view, (width, height), colours in PICTURES:
        page.set_viewport_size({"width": width, "height": height})
        page.emulate_media(color_scheme=colours, reduced_motion="reduce")
        show(page, view.format(web=web))
        picture = camera.send("Page.captureScreenshot", {"format": "webp", "quality": 80})
        (folder / f"{name}.webp").write_bytes(b64decode(picture["data"]))


def main(folder: Path) -> None:
    """Start everything, write the pictures, end everything."""
    folder.mkdir(exist_ok=True)
    with (
        Lan() as lan,
        managers(lan) as (first, *_),
        workers(lan.host("workers"), first),
    ):
        fill(first)
        web = first.ctl("service", "inspect", "--format", "{{.ID}}", "shop_web").stdout.strip()
        workstation = lan.host("workstation")
        workstation.run(["sh", "-c", LINK, "sh", str(first.socket)])
        first.socket = SOCKET
        with UiServer(workstation, first) as server, Browser(workstation) as browser:
            take(browser.open(server.address), web, folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
