"""Progress lines: redrawn in place on a terminal, else printed one after the other."""

from __future__ import annotations

import os
from typing import TextIO

from swarmctl.humanize import printable
from swarmctl.output import is_terminal

_BAR_WIDTH_MIN = 110  # minimum columns of a terminal for progress bars


class ProgressLines:
    """Shows progress lines. Each has a name, by which it is updated.

    If the output is not a terminal, lines with a bar are left out, as docker does. So are lines
    that repeat what was last said under their name.
    """

    def __init__(self, out: TextIO, columns: int = 0, *, quiet: bool = False) -> None:
        """`columns`: the width to use; 0: that of the terminal. With `quiet` nothing is shown."""
        self._out, self._quiet = out, quiet
        self._terminal = is_terminal(out)
        self._columns = columns or self._width()
        self._lines: list[str] = []
        self._printed: dict[str, str] = {}

    def _width(self) -> int:
        if not self._terminal:
            return 200
        try:
            return os.get_terminal_size(self._out.fileno()).columns or 200
        except OSError:
            return 200

    def line(self, name: str, text: str, done: int = 0, total: int = 0, unit: str = "") -> None:
        """Show one line. With `total` it has a bar, and with `unit` also the numbers."""
        if self._quiet:
            return
        text = printable(text, keep="")
        bar = self._bar(done, total, unit)
        if not self._terminal:
            if not total and self._printed.get(name) != text:
                self._printed[name] = text
                self._out.write(f"{name}: {text}\n")
                self._out.flush()
            return
        if name not in self._lines:
            self._lines.append(name)
            self._out.write("\n")
        up = len(self._lines) - self._lines.index(name)
        line = f"{name}: {text} {bar}"
        if len(line) > self._columns:  # a line that wraps could not be redrawn
            line = f"{line[: self._columns - 1]}…"
        self._out.write(f"\x1b[{up}A\x1b[2K\r{line}\r\x1b[{up}B")
        self._out.flush()

    def reserve(self, name: str) -> None:
        """On a terminal, show an empty line, so that lines appear in order."""
        if self._terminal:
            self.line(name, " ")

    def note(self, text: str) -> None:
        """Print a separate line. Lines before it are not redrawn any more."""
        if self._quiet:
            return
        self._lines.clear()
        self._out.write(f"{text}\n")
        self._out.flush()

    def _bar(self, done: int, total: int, unit: str) -> str:
        if total <= 0:
            return ""
        share = min(done * 100 // total // 2, 50)
        box = f"[{'=' * share}>{' ' * (50 - share)}] " if self._columns > _BAR_WIDTH_MIN else ""
        if not unit:
            return box
        return f"{box}{done}/{total} {unit}" if done <= total else f"{box}{done} {unit}"
