"""What the network service needs of its host, and how it is started."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from swarmd.base.programs import absent_programs, install_hint

# By name, with the numbers of capabilities(7).
CAPABILITIES = {"CAP_NET_BIND_SERVICE": 10, "CAP_NET_ADMIN": 12, "CAP_SYS_ADMIN": 21}


def command_line(run_dir: Path) -> list[str]:
    """Return the command that runs the network service in the foreground.

    It logs to standard error, and ends at once with status 0 if a service already runs for
    `run_dir`. SIGTERM ends it and leaves the kernel's state in place, so that traffic goes on.
    """
    # -P: anybody may be able to put a module into the directory in which root started swarmd.
    return [sys.executable, "-P", "-m", "swarmd.dataplane", "--run-dir", str(run_dir)]


def missing_programs() -> list[str]:
    """Return a sentence that says what to install, or nothing if all programs are there."""
    missing = absent_programs()
    if not missing:
        return []
    return [
        f"overlay networks and published ports need {', '.join(missing)}, which this host lacks: "
        f"install with {install_hint(missing)}, or the like on your system"
    ]


def missing_privileges() -> list[str]:
    """Return a sentence if this process lacks the capabilities of the network service."""
    status = Path("/proc/self/status")
    lines = status.read_text().splitlines() if status.exists() else []
    held = next((int(line.split()[1], 16) for line in lines if line.startswith("CapEff:")), 0)
    missing = [name for name, bit in CAPABILITIES.items() if not held >> bit & 1]
    if not missing:
        return []
    advice = (
        f"give the process {', '.join(missing)}"
        if os.geteuid() == 0
        else "run swarmd as root, or start the unit swarmd-net.service"
    )
    return [f"overlay networks and published ports need privileges: {advice}"]


def missing_requirements() -> list[str]:
    """Return what keeps this process from running the network service, each with what to do."""
    return missing_privileges() + missing_programs()
