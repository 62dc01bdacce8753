"""What a daemon loads before it knows its role."""

from __future__ import annotations

import subprocess
import sys


def test_a_worker_does_not_load_the_services_of_a_manager() -> None:
    code = "import sys, swarmd.daemon.options, swarmd.daemon.run; print(*sys.modules)"
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    parts = {name.split(".")[2] for name in ran.stdout.split() if "swarmd.manager." in name}
    # Each node keeps a request log, and looks for a Raft log in its state directory.
    assert parts == {"audit", "interfaces", "raft"}
