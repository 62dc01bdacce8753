"""Earlier versions of this project, from its Git history."""

from __future__ import annotations

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BEFORE_VOLUME_BINDING = "01ba349a"  # the baseline of bench.placement
VERSION_0_2_0 = "f5634629"


def export_commit(commit: str, folder: Path) -> str | None:
    """Write the files of `commit` into the existing `folder`. Returns why that is impossible."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True)
    if archive.returncode:
        return f"this clone lacks the commit {commit}: run `git fetch --unshallow`"
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return None
