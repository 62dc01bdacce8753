"""The command line's errors and their exit codes.

CliError            exit 1 unless it says otherwise; the text goes to standard error
├── ApiError        the daemon returned an error; has the HTTP status
└── ConnectError    the daemon could not be reached
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator


class CliError(Exception):
    """The command failed. An empty text prints nothing. `status` is the exit code."""

    def __init__(self, message: str = "", status: int = 1) -> None:
        super().__init__(message)
        self.message = message
        self.status = status


class ApiError(CliError):
    """The daemon returned an error. `code` is the HTTP status."""

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message)
        self.code = code


@contextlib.contextmanager
def only_swarmd(what: str) -> Iterator[None]:
    """If the daemon does not know a path used in this block, say that only swarmd can do this.

    `what` completes the sentence "this daemon cannot ...". Raises CliError.
    """
    try:
        yield
    except ApiError as error:
        if "page not found" in error.message:
            raise CliError(f"this daemon cannot {what}: only swarmd can") from None
        raise


class ConnectError(CliError):
    """The daemon could not be reached."""


def raise_all(errors: list[CliError]) -> None:
    """Raise one CliError with the texts of all `errors`, a line each. Do nothing without errors."""
    if errors:
        raise CliError("\n".join(error.message for error in errors))
