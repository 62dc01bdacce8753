"""The files of the project, without those that tools and builds create."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def tracked() -> list[Path]:
    """Return every file that .gitignore does not exclude. Also works without git history.

    An unpacked archive has no repository, so an empty one is used to evaluate .gitignore.
    """
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["git", "init", "-q", "--bare", folder], check=True)
        listed = subprocess.run(
            ["git", f"--git-dir={folder}", "--work-tree=.", "ls-files", "-o", "--exclude-standard"],
            cwd=ROOT,
            check=True,
            capture_output=True,
            text=True,
        )
    return [ROOT / line for line in listed.stdout.splitlines()]


def copy_checkout(folder: Path) -> None:
    """Copy the files of `tracked` into `folder`."""
    for path in tracked():
        copy = folder / path.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
