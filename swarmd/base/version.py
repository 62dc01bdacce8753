"""Which commit a program was built from, or runs from in a checkout."""

from __future__ import annotations

import subprocess
from pathlib import Path

from swarmd import COMMIT, VERSION

CHECKOUT = Path(__file__).resolve().parents[2]


def version_line(program: str) -> str:
    """Return what `--version` prints, such as "swarmd version 0.2.0, build cfb547ef".

    A wheel has its commit written into it. In a checkout git is asked, so this can take a moment.
    The build is "dev" if neither knows the commit.
    """
    return f"{program} version {VERSION}, build {commit_of(CHECKOUT) or COMMIT}"


def commit_of(checkout: Path) -> str:
    """Return the abbreviated commit, with "-dirty" after changes; "" without git or its history."""
    if not (checkout / ".git").exists():  # git would look for a repository further up
        return ""
    # Under sudo the checkout belongs to another user, which git refuses.
    words = ["-c", "safe.directory=*", "describe", "--always", "--dirty", "--exclude=*"]
    try:
        done = subprocess.run(["git", *words], cwd=checkout, capture_output=True, text=True)
    except OSError:
        return ""
    return done.stdout.strip()
