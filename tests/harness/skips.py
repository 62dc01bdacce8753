"""Skipping tests for what this machine lacks, and the report of that at the end of a run."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from collections.abc import Iterable, Iterator

import pytest

from swarmctl.stack import compose
from swarmd.base.programs import find_program

# Debian's packages, each with programs of which one is enough.
PACKAGES = {
    "acl": ["getfacl"],
    "attr": ["getfattr"],
    "busybox-static": ["busybox"],
    "chromium-headless-shell": ["chromium-headless-shell", "chromium"],
    "conntrack": ["conntrack"],
    "curl": ["curl"],
    "docker.io": ["dockerd"],
    "iproute2": ["ip"],
    "iptables": ["iptables"],
    "nftables": ["nft"],
    "openssl": ["openssl"],
    "procps": ["sysctl"],
    "rsync": ["rsync"],
    "tmux": ["tmux"],
}


def gate(reason: str | None) -> None:
    """Skip the calling test with this reason; fail it if SWARMD_REQUIRE_ENGINE=1.

    If `reason` is None, do nothing: the test can run.
    """
    if reason is None:
        return
    if os.environ.get("SWARMD_REQUIRE_ENGINE") == "1":
        pytest.fail(f"SWARMD_REQUIRE_ENGINE=1 but {reason}")
    pytest.skip(reason)


def require_programs(*names: str) -> None:
    """Skip the calling test if a program is missing; fail it if SWARMD_REQUIRE_ENGINE=1."""
    gate(next((f"{name} is not installed" for name in names if not shutil.which(name)), None))


def report(reasons: Iterable[str]) -> Iterator[str]:
    """Yield the lines of the report. `reasons` has one text for each skipped test."""
    for reason, count in Counter(reasons).most_common():
        yield f"{count:5} skipped: {reason}"
    if steps := list(_steps()):
        yield "To run all tests on Debian:"
        yield from (f"  {step}" for step in steps)


def _steps() -> Iterator[str]:
    if absent := [name for name, any_of in PACKAGES.items() if not any(map(find_program, any_of))]:
        yield f"apt install {' '.join(absent)}"
    newer = {
        "docker-cli": find_program("docker"),
        "docker-compose": compose.find_program(),
        "promtool": find_program("promtool"),
    }
    if absent := [name for name, path in newer.items() if not path]:
        yield f"apt install {' '.join(absent)}  (on Debian 12, `.ci/run test` gets them)"
    if os.geteuid() != 0:
        yield "run the tests as root"
