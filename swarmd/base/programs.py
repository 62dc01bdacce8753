"""The programs that overlay networks and published ports need on a host.

`swarmctl preflight` uses this module too, which therefore imports nothing of the daemon.
"""

from __future__ import annotations

import shutil

# Each program with the Debian package that holds it.
PROGRAMS = {
    "ip": "iproute2",
    "bridge": "iproute2",
    "tc": "iproute2",
    "nft": "nftables",
    "conntrack": "conntrack",
}


def find_program(name: str) -> str | None:
    """Return the path of a program. Also searches directories that are only in root's PATH."""
    return shutil.which(name) or shutil.which(name, path="/usr/local/sbin:/usr/sbin:/sbin")


def absent_programs() -> list[str]:
    """Return those of `PROGRAMS` that this host lacks."""
    return [name for name in PROGRAMS if find_program(name) is None]


def install_hint(programs: list[str]) -> str:
    """Return the command that installs these `PROGRAMS` on Debian, in backticks."""
    return f"`apt install {' '.join(dict.fromkeys(PROGRAMS[name] for name in programs))}`"
