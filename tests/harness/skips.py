"""The report at the end of a test run: what was skipped, and what this machine lacks for it."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator

from swarmctl.stack import compose
from swarmd.base.programs import find_program

# Debian's packages, each with programs of which one is enough.
PACKAGES = {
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
    "tmux": ["tmux"],
}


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
