"""Waits for work that the managers do, and that continues if the command ends."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable

from swarmctl.errors import ApiError, CliError, ConnectError

POLL_SECONDS = 0.5
# How long the managers may fail to respond, as during an election, before a command gives up.
OUTAGE_SECONDS = 60.0


def poll(is_done: Callable[[], bool], goes_on: str) -> None:
    """Poll until `is_done`. `goes_on` tells the user what to do if the command ends earlier."""
    responded = time.monotonic()
    try:
        while True:
            try:
                if is_done():
                    return
                responded = time.monotonic()
            except (ApiError, ConnectError) as error:
                if isinstance(error, ApiError) and error.code < 500:
                    raise
                if time.monotonic() - responded > OUTAGE_SECONDS:
                    raise CliError(f"{error.message}\n{goes_on}") from None
            time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        raise CliError(goes_on, 128 + signal.SIGINT) from None
