"""Faults of networks that Docker's users have reported: `tests/fixtures/network-reports`.

Each script starts a swarm of its own. Choose some with `-k`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.lab.compose import FIXTURES, require_compose
from tests.harness.lab.engines import require_engine
from tests.harness.lab.overlay import PROGRAMS
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SCRIPTS = sorted(path for path in FIXTURES.glob("network-reports/*.sh") if path.stem != "lab")


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_reported_fault_does_not_occur(script: Path, tmp_path: Path) -> None:
    run_script(script, tmp_path)


def run_script(script: Path, tmp_path: Path) -> None:
    require_engine(*PROGRAMS, "curl")
    if "Needs Docker Compose" in script.read_text():
        require_compose()
    for name in ("swarmd", "swarmctl"):  # those of this checkout, whatever is installed
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {sys.executable} -m {name} "$@"\n')
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(["bash", script], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
