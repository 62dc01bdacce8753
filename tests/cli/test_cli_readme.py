"""The commands in README.md work when they are pasted together."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.harness.lab.daemons import daemon_place, free_port, own_loopback_ip

ROOT = Path(__file__).resolve().parents[2]


def first_commands() -> str:
    """Return the commands up to `swarmctl init`, to which options can be appended."""
    found = re.search(
        r"^swarmd &.*?^swarmctl init.*?$", (ROOT / "README.md").read_text(), re.M | re.S
    )
    assert found is not None
    return found[0].rpartition("#")[0]


def test_daemon_and_first_command_can_be_pasted_together() -> None:
    ip = own_loopback_ip()
    address = f"{ip}:{free_port(ip)}"
    with daemon_place() as place:
        env = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "SWARMD_ENGINE": "none",
            "SWARMD_HOST": f"unix://{place}/swarmd.sock",
            "STATE_DIRECTORY": f"{place}/state",
            "RUNTIME_DIRECTORY": str(place),
        }
        where = f"--advertise-addr {address} --listen-addr {address}"
        script = f"trap 'kill $!; wait' EXIT\n{first_commands()} {where}"
        done = subprocess.run(
            ["bash", "-ec", script], env=env, capture_output=True, text=True, timeout=60
        )
    assert done.returncode == 0, done.stderr
    assert "Swarm initialized" in done.stdout


def test_the_commands_end_if_the_programs_are_not_on_the_path() -> None:
    missing = "swarmd() { return 127; }; swarmctl() { return 127; }; sleep() { :; }"
    done = subprocess.run(["bash", "-c", f"{missing}\n{first_commands()}"], timeout=10)
    assert done.returncode == 127
