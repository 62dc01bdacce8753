"""Functions for all measuring programs: checks at the start, table and exit status at the end."""

from __future__ import annotations

import argparse
import compileall
import contextlib
import resource
import shutil
import signal
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from types import FrameType

from bench.figures import ROOT, Figures, machine
from tests.harness.lab.lan import missing

OPEN_FILES = 8192  # for a TLS connection per simulated node; a daemon raises its own limit
CANNOT_MEASURE = 2  # exit status; argparse uses it too, for an invalid command line


class Options(argparse.ArgumentParser):
    """The command line of a program: `--quick`, `--json`, and one list of names it may measure."""

    def __init__(self, program: str, about: str | None) -> None:
        super().__init__(prog=program, description=about)
        self.add_argument("--quick", action="store_true", help="a smoke run: figures mean nothing")
        self.add_argument("--json", type=Path, help="file for every single value")

    def add_rounds(self, rounds: int) -> None:
        """Add `--rounds`: how often each kind of manager has its turn."""
        self.add_argument("--rounds", type=_positive, default=rounds, help="turns of each manager")

    def add_names(self, flag: str, known: Collection[str], args: Collection[str] = ()) -> None:
        """Add a flag for a list such as `a,b`. The default is `args`, or all known names."""

        def names(text: str) -> list[str]:
            chosen = [name.strip() for name in text.split(",")]
            unknown = [name for name in chosen if name not in known]
            if unknown:
                raise argparse.ArgumentTypeError(
                    f"{', '.join(unknown)} is none of {', '.join(known)}"
                )
            return chosen

        self.add_argument(
            flag, type=names, default=list(args or known), help=f"of {','.join(known)}"
        )


def _positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("at least 1")
    return int(text)


def require_managers(program: str) -> None:
    """Prepare to start managers of both kinds: compile to byte code, allow enough open files.

    Without root, a stock engine and so on, it prints the reason and ends the program.
    """
    reason = missing()
    if reason is None and shutil.which("dockerd") is None:
        reason = "dockerd is not installed"
    if reason is not None:
        print(f"{program}: cannot measure here: {reason}", file=sys.stderr)
        sys.exit(CANNOT_MEASURE)
    for folder in ("swarmd", "swarmctl", "bench", "tests/harness"):
        if not compileall.compile_dir(str(ROOT / folder), quiet=1):
            sys.exit(f"bench: {folder} does not compile")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))


@contextlib.contextmanager
def reported(results: Figures, json: Path | None) -> Iterator[None]:
    """Print the machine before the block and the table after it, also when the block fails.

    SIGTERM raises an exception, so that every started process is ended. If `json` is a path, every
    single value is written to it.
    """
    signal.signal(signal.SIGTERM, _terminated)
    print("\n".join(machine()), flush=True)
    try:
        yield
    finally:
        print(results.table())
        if json is not None:
            json.write_text(results.raw())


def status(found: Figures, quick: bool) -> int:
    """Return the exit status: 1 when a figure misses its target, except in a --quick run."""
    return 1 if found.missed() and not quick else 0


def _terminated(number: int, frame: FrameType | None) -> None:
    sys.exit(128 + number)
