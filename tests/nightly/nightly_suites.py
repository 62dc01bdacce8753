"""Managers on different Debian suites form one swarm, as they do while hosts are being upgraded.

Each suite has its own Python and OpenSSL. This machine's is meant to be Debian 12.
"""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.lab.engines import Lan, wait_until
from tests.harness.lab.process import ROOT
from tests.harness.lab.quorum import init, join, label, label_of, leader, listed, wait_leader
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

DEBIAN = str(ROOT / "scripts/debian.sh")
SUITES = ("trixie", "sid")


class SuiteSwarmd(Swarmd):
    """A swarmd that runs with the programs and libraries of the suite that it is named after."""

    def command(self) -> Sequence[str]:
        return [DEBIAN, self.name, "python3", *super().command()[1:]]


def wait_for_all(at: Swarmd) -> None:
    wanted = [("Ready", "Leader"), ("Ready", "Reachable"), ("Ready", "Reachable")]
    wait_until("all are managers", lambda: sorted(listed(at).values()) == wanted, 90, pause=0.2)


def test_the_others_elect_a_leader_after_the_loss_of_each(lan: Lan) -> None:
    for suite in SUITES:  # the hosts of the LAN could not download them
        subprocess.run([DEBIAN, suite, "true"], check=True)
    with ExitStack() as stack:
        daemons = [Swarmd("host", lan=lan), *(SuiteSwarmd(suite, lan=lan) for suite in SUITES)]
        managers = {daemon.name: stack.enter_context(daemon) for daemon in daemons}
        pythons = {Path(f"/proc/{daemon.pid}/exe").stat().st_ino for daemon in daemons}
        assert len(pythons) == 3, "each manager has the Python of its own suite"
        init(daemons[0])
        for daemon in daemons[1:]:
            join(daemon, daemons[0], "manager")
        wait_for_all(daemons[0])

        # Only the loss of a leader causes an election. The winner is a matter of chance, so the
        # leader is killed until each manager has been lost as the leader.
        lost: list[str] = []
        while set(lost) != set(managers):
            assert len(lost) < 30, f"one manager never leads: {lost}"
            victim = managers[wait_until("one leads", lambda: leader(daemons[0]))]
            writer, reader = others = [daemon for daemon in daemons if daemon is not victim]
            victim.kill()
            lost.append(victim.name)
            wait_leader(writer, *(daemon.name for daemon in others))
            label(writer, "host", f"loss-{len(lost)}")
            assert label_of(reader, "host") == f"loss-{len(lost)}"
            victim.start()
            wait_for_all(victim)
        print("leaders lost:", *lost)
