"""The page about the swarm with 200 nodes and 5,000 tasks: how fast it is, and what it costs.

    python -m bench.ui [--rounds 5] [--only swarmd,engine] [--quick] [--json FILE]

A real browser shows a manager with simulated workers. Measured are the time until the page shows
the swarm, the time until a change at the manager is visible, and the manager's processor time for
an open page. Needs root, chromium and a stock dockerd. The exit status is 1 when a figure misses
its target, except in a --quick run.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from playwright.sync_api import Page

from bench import program
from bench.figures import Figures, Target, load
from bench.fleet import Fleet
from bench.managers import Host, Kind, Lan, Manager, OurManager, StockManager, cpu_seconds
from bench.services import managed
from tests.harness.lab.browser import Browser, UiServer, chromium
from tests.harness.lab.rest import Rest

FIRST_VIEW = Target("ours", "<=", 1000)
EVENT = Target("ours", "<=", 200)
# Percent of one core.
COST = Target("ours", "<=", 1)

# Notes when the first state was shown, and when the block of each task was first there. A timeout
# in an animation frame runs after the browser has painted.
WATCH = """
window.shown = 0;
window.blocks = new Map();
const painted = (done) => requestAnimationFrame(() => setTimeout(done, 0));
const live = () => document.documentElement.dataset.live === "yes";
new MutationObserver((changes) => {
  if (!window.shown && live()) painted(() => { window.shown ||= performance.now(); });
  for (const change of changes) for (const added of change.addedNodes) {
    if (!(added instanceof Element)) continue;
    for (const block of [added, ...added.querySelectorAll("[data-task]")]) {
      const id = block.dataset.task;
      if (id && !window.blocks.has(id)) {
        window.blocks.set(id, 0);
        painted(() => window.blocks.set(id, Date.now()));
      }
    }
  }
}).observe(document, {subtree: true, childList: true, attributeFilter: ["data-live"]});
"""
# Whether there are more blocks than before, all of them painted.
PAINTED = "known => window.blocks.size > known && ![...window.blocks.values()].includes(0)"


def wait(page: Page, condition: str, args: int = 0) -> None:
    """Wait until the JavaScript function `condition` returns true for `args`, at most 60 s.

    After that, raise an error with the state of the page. The page's security policy forbids
    Playwright's own way to wait.
    """
    page.evaluate(
        f"""async (given) => {{
          const end = Date.now() + 60_000;
          while (!({condition})(given)) {{
            if (Date.now() > end) {{
              const live = document.documentElement.dataset.live;
              const text = document.body.innerText.slice(0, 500);
              const state = JSON.stringify({{live, hidden: document.hidden, text}});
              throw new Error(`too late: ${{state}}`);
            }}
            await new Promise((done) => setTimeout(done, 5));
          }}
        }}""",
        args,
    )


@dataclass(frozen=True, slots=True)
class Sizes:
    """The size of the swarm and of the measurement."""

    nodes: int = 200
    services: int = 25
    replicas: int = 200
    rounds: int = 5
    cost_seconds: float = 10.0
    """Length of one measurement of the manager's processor time."""


KINDS: dict[str, Kind] = {kind.label: kind for kind in (OurManager, StockManager)}
QUICK = Sizes(nodes=5, services=2, replicas=10, rounds=2, cost_seconds=1.0)


class Shown:
    """One manager, whose swarm is shown by a browser on the host `workstation`."""

    def __init__(
        self, manager: Manager, workstation: Host, browser: Browser, figures: Figures
    ) -> None:
        self._manager, self._workstation, self._browser = manager, workstation, browser
        self._figures = figures

    def note(self, name: str, unit: str, value: float, target: Target | None = None) -> None:
        """Add one value to a figure."""
        self._figures.of(name, unit, target).add(self._manager.label, value)

    @contextlib.contextmanager
    def opened(self) -> Iterator[Page]:
        """Open the page in a new profile and wait until it shows the swarm."""
        with UiServer(self._workstation, self._manager) as server:
            profile = self._browser.profile()
            profile.add_init_script(WATCH)
            page = profile.new_page()
            page.goto(server.address)
            wait(page, "() => window.shown > 0")
            yield page
            profile.close()

    def first_view(self) -> None:
        """Measure from the request for the page to its first picture of the swarm."""
        with self.opened() as page:
            self.note("open to first view", "ms", page.evaluate("window.shown"), FIRST_VIEW)

    def events(self, sizes: Sizes) -> None:
        """Measure from a change of a service to the block of its new task."""
        with self.opened() as page, Rest(self._manager.socket) as rest:
            begun = time.perf_counter()
            page.evaluate("location.hash = '#/topology'")
            tasks = len(rest.call("GET", "/tasks"))
            wait(page, "count => window.blocks.size >= count", tasks)
            self.note("topology with all tasks", "ms", (time.perf_counter() - begun) * 1000)
            for _ in range(sizes.rounds):
                known = page.evaluate("window.blocks.size")
                sent = time.time()
                add_task(rest, "service-0")
                wait(page, PAINTED, known)
                seen = page.evaluate("Math.max(...window.blocks.values())")
                self.note("new task to its block", "ms", seen - sent * 1000, EVENT)

    def cost(self, sizes: Sizes) -> None:
        """Measure the manager's processor time with and without an open page."""
        without = self._share(sizes.cost_seconds)
        with self.opened():
            shown = self._share(sizes.cost_seconds)
        self.note("manager without a page", "% CPU", without)
        self.note("manager's extra for a page", "% CPU", shown - without, COST)

    def _share(self, seconds: float) -> float:
        """Return the manager's processor time in percent of a core, over the next `seconds`."""
        time.sleep(1.0)  # the work for the page's start or end is not the cost of an open page
        before, begun = cpu_seconds(self._manager.pid), time.perf_counter()
        time.sleep(seconds)
        spent = cpu_seconds(self._manager.pid) - before
        return 100 * spent / (time.perf_counter() - begun)


def service(name: str, replicas: int) -> dict[str, Any]:
    """Return the body of POST /services/create."""
    container = {"Image": "bench:1", "Args": ["sleep", "1d"]}
    return {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": container},
        "Mode": {"Replicated": {"Replicas": replicas}},
    }


def add_task(rest: Rest, name: str) -> None:
    """Add one replica to a service."""
    stored = rest.call("GET", f"/services/{name}")
    spec = stored["Spec"]
    spec["Mode"]["Replicated"]["Replicas"] += 1
    rest.call("POST", f"/services/{stored['ID']}/update?version={stored['Version']['Index']}", spec)


def measure(kind: Kind, sizes: Sizes, figures: Figures) -> None:
    """Start a swarm and measure everything."""
    with (
        Lan() as lan,
        managed(kind, lan) as manager,
        Fleet(lan.host("fleet"), manager, sizes.nodes) as fleet,
    ):
        fleet.wait_live(180)
        with Rest(manager.socket) as rest:
            for number in range(sizes.services):
                rest.call("POST", "/services/create", service(f"service-{number}", sizes.replicas))
        tasks = sizes.services * sizes.replicas
        fleet.wait_for(f"{tasks} tasks run", lambda row: row["running"] == tasks, 300)
        with Browser(lan.host("workstation")) as browser:
            shown = Shown(manager, lan.host("workstation"), browser, figures)
            for _ in range(sizes.rounds):
                shown.first_view()
            shown.events(sizes)
            for _ in range(sizes.rounds):
                shown.cost(sizes)


def main(arguments: list[str]) -> int:
    """Measure and print. Returns the exit status."""
    options = program.Options("bench.ui", __doc__)
    options.add_rounds(5)
    options.add_names("--only", KINDS, ["swarmd"])
    args = options.parse_args(arguments)
    program.require_managers("bench.ui")
    if chromium() is None:
        print("bench.ui: cannot measure here: chromium is not installed", file=sys.stderr)
        return program.CANNOT_MEASURE
    noted = Figures()
    sizes = QUICK if args.quick else Sizes(rounds=args.rounds)
    with program.reported(noted, args.json):
        for name in args.only:
            noted.notes.append(f"{name}: load1 {load():.1f} at the start")
            measure(KINDS[name], sizes, noted)
    return program.status(noted, args.quick)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
