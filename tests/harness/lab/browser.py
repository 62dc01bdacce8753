"""A real browser on its own host, and `swarmctl ui`, which serves the web page that it opens.

    workstation = lan.host("workstation")
    with Browser(workstation) as browser, UiServer(workstation, daemon) as server:
        page = browser.open(server.address)

The browser is Debian's Chromium, or the program that SWARMD_CHROMIUM names. It runs in the host's
network, so it reaches the hosts of the LAN and nothing else.
"""

from __future__ import annotations

import contextlib
import ctypes.util
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from types import TracebackType
from typing import Any, Literal, Self

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import (
    BrowserContext,
    Locator,
    Page,
    ViewportSize,
    expect,
    sync_playwright,
)

from tests.harness.lab.engines import gate
from tests.harness.lab.lan import Host, missing, wait_until
from tests.harness.lab.process import DaemonProcess

_numbers = itertools.count(1)
ADDRESS = re.compile(r"https?://\S+/#key=\S+")

Colours = Literal["light", "dark"]
DESKTOP, PHONE = ViewportSize(width=1280, height=720), ViewportSize(width=360, height=640)

# How long assertions and actions wait for the page. Generous, for a busy machine.
PATIENCE_SECONDS = 45
expect.set_options(timeout=PATIENCE_SECONDS * 1000)

# Chromium would otherwise ask its makers for updates and settings.
OPTIONS = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
)


def chromium() -> str | None:
    """Return the path of the browser, or None if there is none.

    The headless shell comes first. The full browser also builds a window for each profile, and
    loads two pages for its address bar, which takes more processor time than the page under test.
    """
    if named := os.environ.get("SWARMD_CHROMIUM"):
        return shutil.which(named)
    return shutil.which("chromium-headless-shell") or shutil.which("chromium")


def require_browser() -> None:
    """If no browser can run, skip the calling test; fail it if SWARMD_REQUIRE_ENGINE=1."""
    gate(missing() or (None if chromium() else "chromium is not installed"))
    gate(None if ctypes.util.find_library("atomic") else "Playwright needs the package libatomic1")


def _settle_network(host: Host) -> None:
    """Keep a new host's link and addresses from changing while a browser runs there.

    Chromium aborts its requests with ERR_NETWORK_CHANGED at each such change. A link-local IPv6
    address would become valid one or two seconds after the link is up, as the first page loads.
    """
    host.run(["sysctl", "-eqw", "net.ipv6.conf.eth0.disable_ipv6=1"])
    wait_until(
        "the link is up", lambda: "state UP" in host.run(["ip", "link", "show", "eth0"]).stdout
    )


class Browser:
    """One browser process. Use as a context manager.

    While it runs, the calling thread cannot run an event loop of its own.
    """

    def __init__(self, host: Host | None = None, options: Sequence[str] = ()) -> None:
        """Prepare a browser on `host`, or on this machine and without any network if that is None.

        `options` are passed to Chromium, in addition to the usual ones.
        """
        self._host = host
        self._options = [*OPTIONS, *options]
        if host is None:  # Chromium looks up its maker's hosts, and this machine may have a route
            self._options.append("--host-resolver-rules=MAP * ~NOTFOUND")
        self._stack = contextlib.ExitStack()
        self._sessions: dict[UiServer, str] = {}

    def __enter__(self) -> Self:
        if self._host:
            _settle_network(self._host)
        with contextlib.ExitStack() as stack:
            # Processes that are started in this block stay in the network of the host.
            with self._host.inside() if self._host else contextlib.nullcontext():
                driver = stack.enter_context(sync_playwright())
                self._browser = driver.chromium.launch(
                    executable_path=chromium(),
                    args=self._options,
                    chromium_sandbox=os.geteuid() != 0,  # it refuses to run as root
                )
            stack.callback(self._browser.close)
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stack.close()

    def profile(self, **settings: Any) -> BrowserContext:
        """Return a new, empty profile. `settings` are those of Playwright's `new_context`."""
        profile = self._browser.new_context(**settings)
        profile.set_default_timeout(PATIENCE_SECONDS * 1000)
        return profile

    def close_profiles(self) -> None:
        """Close all profiles with their pages, which would otherwise go on polling."""
        for profile in self._browser.contexts:
            profile.close()

    def open(self, address: str, **settings: Any) -> Page:
        """Open `address` in a new profile, and wait until the page receives live updates."""
        page = self.profile(**settings).new_page()
        page.goto(address)
        page.wait_for_selector("html[data-live=yes]")
        return page

    def visit(self, server: UiServer) -> Page:
        """Open a server's page in a new profile, as `open` does, but any number of times.

        The key in the server's address works only once, so later pages get the first one's session.
        """
        if server not in self._sessions:
            page = self.open(server.address)
            self._sessions[server] = json.dumps(page.evaluate("({...sessionStorage})"))
            return page
        page = self.profile().new_page()
        page.add_init_script(f"Object.assign(sessionStorage, {self._sessions[server]})")
        page.goto(server.origin)
        page.wait_for_selector("html[data-live=yes]")
        return page


class UiServer:
    """One `swarmctl ui` process, which serves the page for `daemon`. Use as a context manager.

    `address` contains a key, so it works only once. `origin` is the address without the key.
    """

    def __init__(self, host: Host, daemon: DaemonProcess, *options: str) -> None:
        """Prepare `swarmctl ui` with these options, on the loopback address of `host`."""
        self._host, self._daemon, self._options = host, daemon, options
        self._process: subprocess.Popen[Any] | None = None
        self.address = ""

    def __enter__(self) -> Self:
        command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{self._daemon.socket}", "ui"]
        output = self._daemon.root / f"page-{next(_numbers)}.log"
        with output.open("wb") as log:
            self._process = self._host.popen(
                [*command, "--no-open", *self._options],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd="/",
                env=self._daemon.environment() | {"PYTHONUNBUFFERED": "1"},
            )

        def printed() -> re.Match[str] | None:
            found = ADDRESS.search(output.read_text())
            if found is None and self._process is not None and self._process.poll() is not None:
                raise RuntimeError(f"swarmctl ui ended: {output.read_text()}")
            return found

        try:
            self.address = wait_until("swarmctl ui prints its address", printed)[0]
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    @property
    def origin(self) -> str:
        """Return scheme, host and port of the address."""
        return self.address.partition("/#")[0]

    @property
    def pid(self) -> int:
        """The process id."""
        if self._process is None:
            raise RuntimeError("the page is not served")
        return self._process.pid

    def close(self) -> None:
        """End the `swarmctl ui` process."""
        if self._process is not None:
            self._process.terminate()
            self._process.wait(10)


def views_of(page: Page) -> list[str]:
    """Return the names of the page's views, as its links give them."""
    links = page.locator("nav a")
    expect(links.first).to_be_visible()
    return list(links.evaluate_all("all => all.map((link) => link.hash.slice('#/'.length))"))


def expect_layout(what: str, holds: Callable[..., bool], *elements: Locator) -> None:
    """Wait until `holds` is true of the elements' boxes, each with x, y, width and height.

    An element has no box for a moment when the page replaces it. Raises `TimeoutError`.
    """

    def check() -> bool:
        boxes = [element.bounding_box() for element in elements]
        return all(boxes) and holds(*boxes)

    wait_until(what, check, PATIENCE_SECONDS)


def show(page: Page, view: str) -> Locator:
    """Open a view of the page, like "topology" or "services/ID". Returns the view's element."""
    page.evaluate("view => { location.hash = `#/${view}`; }", view)
    main = page.locator(f"main[data-view={view.partition('/')[0]}]")
    expect(main).to_be_visible()
    return main


def faults_of(page: Page, view: str) -> Iterator[str]:
    """Yield a text for each fault of a view: bad accessibility, or too wide for a phone."""
    show(page, view)
    schemes: dict[Colours, dict[str, Any]] = {"light": {}, "dark": {"runOnly": ["color-contrast"]}}
    for colours, rules in schemes.items():
        page.emulate_media(color_scheme=colours, reduced_motion="reduce")
        found = Axe().run(page, options=rules)
        if found.violations_count:
            yield f"{view}, {colours}: {found.generate_report()}"
    page.set_viewport_size(PHONE)
    if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
        yield f"{view} is wider than a phone"
    if page.locator("nav ul").evaluate("tabs => tabs.scrollWidth > tabs.clientWidth"):
        yield f"{view} has tabs that are out of sight on a phone"
    page.set_viewport_size(DESKTOP)


def steps_of_update(blocks: Locator, update: Callable[[], object]) -> set[int]:
    """Follow an update of a service until all its tasks are replaced.

    `blocks`: those of its running tasks in the topology; `update` starts the update. Returns the
    different numbers of new tasks that were seen on the way.
    """

    def tasks() -> set[str]:
        return set(blocks.evaluate_all("all => all.map((one) => one.dataset.task)"))

    before, seen = tasks(), set[int]()
    update()

    def replaced() -> bool:
        now = tasks()
        seen.add(len(now - before))
        return len(now - before) == len(now) == len(before)

    wait_until("all tasks are replaced", replaced, 2 * PATIENCE_SECONDS)
    return seen
