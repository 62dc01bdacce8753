"""Runs a sequence of faults and commands against the production example on three Debian 13 hosts.

    make chaos                                    # a new seed
    make chaos CHAOS='--seed 7 --only reboot,restart-engine'
    make chaos CHAOS='--shorten reboot:db check outage:leader:10'

A `check` ends all faults and tests the invariants. One also comes before and after each sequence.
`db` is the database's host, and `other` is the first host without it. See tests/chaos/README.md.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.chaos import builds, invariants, sequences
from tests.chaos.client import Client
from tests.chaos.events import EVENTS, FAILURES, back_up, resolve
from tests.chaos.invariants import Violation
from tests.chaos.sequences import CHECK
from tests.chaos.swarm import HOSTS, Swarm, log, on_each
from tests.harness.lab.lan import Lan, missing


@contextlib.contextmanager
def new_swarm(source: Path, package: Path, upgrade: Path) -> Iterator[Swarm]:
    """Boot the machines with `package`, and set up the shop. Saves the hosts' logs on an error."""
    logs = Path(tempfile.mkdtemp(prefix=time.strftime("logs-%m%d-%H%M-"), dir=builds.CACHE))
    log(f"setting up; the logs are in {logs}")
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chaos-")))
        layers = [package / "layer", builds.build_debian()]
        swarm = Swarm(stack.enter_context(Lan()), scratch, layers, logs)
        on_each(list(swarm.machines), lambda name: stack.enter_context(swarm.machines[name]))
        shutil.copy(upgrade / "swarmd.deb", scratch / "shared")
        try:
            swarm.set_up(source)
            back_up(swarm)
            yield swarm
        except Exception:
            swarm.save_logs()
            raise


def play(swarm: Swarm, client: Client, steps: list[str], patience: float) -> Iterator[str]:
    """Run the steps and a last check in a healthy swarm, and yield each one before it begins.

    An event must succeed right after a check. It may fail while it meets another one's effects.
    """
    is_healthy = True
    for step in [*steps, CHECK]:
        name, *values = step.split(":")
        if not is_healthy and (step == CHECK or EVENTS[name].is_planned):
            yield CHECK
            log(f"check, with {len(client.confirmed)} confirmed orders")
            invariants.check(swarm, client, patience)
            is_healthy = True
        if step == CHECK:
            continue
        yield step
        try:
            values = [resolve(swarm, value) for value in values]
            log(f"{step} ({' '.join([name, *values])}; the database is on {swarm.database_host})")
            EVENTS[name].act(swarm, *values)
        except FAILURES as error:
            if is_healthy:
                raise Violation(f"{name} fails in a healthy swarm", str(error)) from None
            log(f"  {step} has failed, as it may here: {str(error).strip().splitlines()[-1]}")
        is_healthy = False
        invariants.check_copies(client)


def run(files: tuple[Path, Path, Path], steps: list[str], patience: float) -> tuple[str, list[str]]:
    """Play `steps` on new hosts. Returns the violated rule or "", and the steps that have begun."""
    begun = []
    try:
        with new_swarm(*files) as swarm:
            client = Client(swarm)
            with client.running():
                invariants.check(swarm, client, patience)
                on_each(HOSTS, lambda host: swarm.run(host, "sync --file-system /var/lib/docker"))
                for step in play(swarm, client, steps, patience):
                    begun.append(step)
            invariants.check_copies(client)
            log(f"all {len(client.confirmed)} confirmed orders are there; removing everything")
            invariants.check_removal(swarm, patience)
    except Violation as violation:
        log(f"VIOLATION: {violation}")
        return violation.rule, begun
    return "", begun


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m tests.chaos",
        description=__doc__,
        epilog="\n  ".join(["events:", *map(sequences.usage, EVENTS)]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("steps", nargs="*", metavar="STEP", help="replay these steps instead of drawing any")
    add("--seed", type=int, default=random.randrange(10**6), help="default: a new one")
    add("--count", type=int, default=20, help="events to draw (default: 20)")
    add("--only", default=",".join(EVENTS), metavar="EVENT,...", help="draw only these events")
    add("--commit", help="install this commit; `upgrade` always installs the checkout")
    add("--patience", type=float, default=120, help="seconds for a recovery (default: 120)")
    add("--shorten", action="store_true", help="look for a shorter sequence that fails alike")
    add("--prepare", action="store_true", help="only build the hosts' files")
    arguments = parser.parse_args()
    names = arguments.only.split(",")
    if unknown := [name for name in names if name not in EVENTS]:
        parser.error(f"there is no event {unknown[0]}; --help lists them")
    try:
        for step in arguments.steps:
            sequences.validate(step)
    except ValueError as error:
        parser.error(str(error))
    arguments.origin = "replay" if arguments.steps else f"seed {arguments.seed}"
    arguments.steps = arguments.steps or sequences.draw(arguments.seed, arguments.count, names)
    return arguments


def main(scratch: Path) -> int:
    arguments = parse_arguments()
    if problem := missing() or builds.missing():
        sys.exit(problem)
    builds.build_hub()
    source = builds.export_source(arguments.commit, scratch / "source")
    package = upgrade = builds.build_package(source)
    if arguments.commit and any(step.startswith("upgrade") for step in arguments.steps):
        upgrade = builds.build_package(builds.export_source(None, scratch / "checkout"))
    if arguments.prepare:
        return 0
    files, patience = (source, package, upgrade), arguments.patience
    log(f"{arguments.origin}: {' '.join(arguments.steps)}")
    rule, steps = run(files, arguments.steps, patience)
    if not rule:
        log(f"{arguments.origin} has passed")
        return 0
    options = [f"--commit {arguments.commit}"] if arguments.commit else []
    replay = " ".join(options + (steps or [CHECK]))
    log(f"{arguments.origin} has failed: make chaos CHAOS='{replay}'")
    if arguments.shorten and steps:
        steps = steps[:-1] if steps[-1] == CHECK else steps
        steps = sequences.shorten(steps, lambda rest: run(files, rest, patience)[0] == rule)
        log(f"shortened: make chaos CHAOS='{' '.join(options + steps)}'")
    return 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="chaos-") as folder:
        sys.exit(main(Path(folder)))
