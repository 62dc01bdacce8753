"""Runs trixie_firewalls.py with the programs of Debian 13, its firewalld and its ufw."""

from __future__ import annotations

import os
import subprocess

import pytest

from tests.harness.lab.firewalls import PACKAGES
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(1800)]


def test_tasks_behind_real_firewalls() -> None:
    command = ["scripts/debian.sh", "trixie", "pytest", "-rP", "tests/nightly/trixie_firewalls.py"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"ALSO": PACKAGES}, check=True)
