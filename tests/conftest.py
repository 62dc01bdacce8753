"""Fixtures for all tests, the two stages of tests, and how Hypothesis draws.

`make test` runs the first stage: all quick tests, and enough slow ones to use every feature once.
The other slow tests get the marker `extended` here, and `make test-all` runs them too.

Hypothesis draws always the same for the gate, and anew each time for `make nightly`. No example has
a deadline: on a busy machine any of them may take a while once.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from hashlib import sha256
from pathlib import Path

import pytest
from hypothesis import settings

from swarmd.base.ratelimit import LogThrottle
from tests.harness import skips
from tests.harness.lab.daemons import daemon_place
from tests.harness.lab.engines import Lan, require_engine
from tests.harness.lab.process import DaemonProcess
from tests.harness.virtual import SteadyLoop, VirtualLoop

settings.register_profile("gate", deadline=None, derandomize=True)
settings.register_profile("nightly", deadline=None, print_blob=True)
settings.load_profile("gate")
# A daemon spends a tenth of its start on parsing the public CAs, which no test can reach.
DaemonProcess.common_variables["SSL_CERT_FILE"] = os.devnull

LAB_FOLDERS = {Path(__file__).with_name(name) for name in ("browser", "engine", "interop")}
SLOW_FOLDERS = ("browser/", "engine/", "interop/", "sim/")
# The modules and single tests of the slow folders that belong to the first stage.
FIRST_STAGE = {
    "browser/test_ui.py",
    "interop/test_audit.py::test_every_manager_tells_the_same_after_the_leader_died",
    "interop/test_backup_schedule.py",
    "interop/test_classic_walk.py",
    "interop/test_daemon_autolock.py::test_autolock_turned_on_rotated_and_off",
    "interop/test_daemon_takeover.py::test_a_stock_swarm_moves_to_swarmd_and_back",
    "interop/test_mixed_rotation.py::test_three_under_our_leader",
    "interop/test_monitoring.py",
    "interop/test_overlay.py",
    "interop/test_quorum.py::test_stock_takes_over_our_swarm_and_gives_it_back",
    "interop/test_quorum.py::test_three_swarmd_managers_lose_their_leader",
    "interop/test_roles.py",
    "interop/test_rotate_and_schedule.py",
    "interop/test_stack_deploy.py",
    "interop/test_tour.py",
    "interop/test_volumes.py",
    "sim/test_scenarios.py",
    "sim/test_updates_sim.py",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--shuffle", metavar="SEED", help="run the modules, and the tests of each, in random order"
    )


def shuffle(items: list[pytest.Item], seed: str) -> None:
    """Shuffle the modules, and the tests within each.

    A test's rank depends only on the seed and its name, so a module that runs by itself has the
    same order as in the whole suite.
    """

    def rank(name: str) -> bytes:
        return sha256(f"{seed} {name}".encode()).digest()

    items.sort(key=lambda item: (rank(item.nodeid.partition("::")[0]), rank(item.nodeid)))


def interleave(items: list[pytest.Item]) -> None:
    """Order the modules so that parallel workers keep the processors busy, and end together.

    Modules with real daemons take long and mostly wait. They are spread among the first half of the
    others, the largest first.
    """
    sizes = Counter(item.path for item in items)
    labs = [path for path, _ in sizes.most_common() if path.parent in LAB_FOLDERS]
    others = [path for path in sizes if path not in labs]
    ranks = {path: index / len(others) for index, path in enumerate(others)}
    ranks |= {path: index / len(labs) / 2 for index, path in enumerate(labs)}
    items.sort(key=lambda item: (ranks[item.path], item.path))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Iterator[None]:
    """Order the tests, and mark the slow ones outside the first stage as `extended`."""
    if seed := config.getoption("shuffle"):
        shuffle(items, seed)
    for item in items:
        test = item.nodeid.removeprefix("tests/")
        module = test.partition("::")[0]
        if module.startswith(SLOW_FOLDERS) and not FIRST_STAGE & {module, test}:
            item.add_marker(pytest.mark.extended)
    yield  # `-m` selects by markers, and pytest groups the tests by their fixtures' parameters
    if not seed and hasattr(config, "workerinput"):
        interleave(items)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from modules and tests, which live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_asyncio_loop_factories(
    item: pytest.Item,
) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Choose the event loop of an `async` test."""
    return {"loop": VirtualLoop if item.get_closest_marker("virtual_time") else SteadyLoop}


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say what was skipped, and what to install."""
    if skipped := terminalreporter.stats.get("skipped"):
        terminalreporter.section("skipped tests")
        for line in skips.report(test.longrepr[2].removeprefix("Skipped: ") for test in skipped):
            terminalreporter.line(line)


@pytest.fixture(autouse=True)
def reset_log_throttles() -> None:
    """Keep the log lines of earlier tests from suppressing those of this one."""
    for logger in list(logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger) and logger.filters:
            logger.filters = [
                type(f)() if isinstance(f, LogThrottle) else f for f in logger.filters
            ]


@pytest.fixture
def lan() -> Iterator[Lan]:
    """Return a network for hosts with stock engines."""
    require_engine()
    with Lan() as made:
        yield made


@pytest.fixture
def place() -> Iterator[Path]:
    """Return a directory for the daemons of a test."""
    with daemon_place() as made:
        yield made
