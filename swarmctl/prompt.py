"""Asks the user before a command does something that cannot be undone."""

from __future__ import annotations

import sys

from swarmctl.output import stdin_text


def confirmed(warning: str) -> bool:
    """Print `warning` and docker's question. Returns True if the user types "y"."""
    sys.stdout.write(f"{warning}\nAre you sure you want to continue? [y/N] ")
    sys.stdout.flush()
    return stdin_text().lower() == "y" if sys.stdin else False
