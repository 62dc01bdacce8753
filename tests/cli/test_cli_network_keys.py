"""`network rotate-keys`, which docker does not have."""

from __future__ import annotations

from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon

PATH = "/swarmd/network/rotation"


def test_it_says_when_the_keys_are_replaced_and_who_lacks_them(
    run: Run, daemon: FakeDaemon
) -> None:
    daemon.on("POST", PATH, {})
    daemon.on("GET", PATH, {"StepsLeft": 0, "AbsentNodes": ["w2"]})
    ran = run("network", "rotate-keys")
    assert ran.out.splitlines()[-1] == "All network keys were replaced."
    assert "when they reach a manager: w2" in ran.err
    assert "were replaced" not in run("network", "rotate-keys", "--detach").out
