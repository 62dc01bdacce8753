"""Faults of volumes and mounts that users have met: `tests/fixtures/data-reports`.

Each script starts hosts of its own, with separate disks. Choose some with `-k`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.lab.compose import FIXTURES, require_compose
from tests.harness.lab.engines import require_engine
from tests.nightly.nightly_network_reports import run_script

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

SCRIPTS = sorted(path for path in FIXTURES.glob("data-reports/*.sh") if path.stem != "lab")


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_reported_fault_does_not_occur(script: Path, tmp_path: Path) -> None:
    require_compose()
    if "Needs bindfs" in script.read_text():
        require_engine("bindfs")
    run_script(script, tmp_path)
