"""Read secrets from a file or standard input, so that they do not appear in process lists."""

from __future__ import annotations

import sys

from swarmctl.errors import CliError
from swarmctl.options import Options

# Maximum bytes read of the first line. The rest is ignored.
_MAX_SECRET_BYTES = 1 << 16


def read_secret(path: str) -> str:
    """Return the first line of a file, or of standard input for "-".

    The line break is removed. Raises CliError if the file cannot be read or is not UTF-8.
    """
    try:
        if path == "-":
            return sys.stdin.readline(_MAX_SECRET_BYTES).rstrip("\r\n") if sys.stdin else ""
        with open(path, "rb") as file:
            return file.readline(_MAX_SECRET_BYTES).decode().rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text file"
        raise CliError(f"cannot read {path}: {reason}") from None


def only_one(options: Options, *names: str) -> None:
    """Raise CliError if the user gave more than one of the flags `names`."""
    used = [name for name in names if name in options.changed]
    if len(used) > 1:
        raise CliError(f"--{used[0]} and --{used[1]} exclude each other")
