"""The text form of an autolocked manager's unlock key: `SWMKEY-1-...`.

See docs/reference/protocol.md#autolock.
"""

from __future__ import annotations

import base64
import binascii

from swarmd.cluster.ca.errors import InvalidUnlockKey

PREFIX = "SWMKEY-1-"


def format_unlock_key(key: bytes) -> str:
    """Return an unlock key as `docker swarm unlock-key` shows it: "SWMKEY-1-", unpadded base64."""
    return PREFIX + base64.b64encode(key).decode().rstrip("=")


def parse_unlock_key(text: str) -> bytes:
    """Return the unlock key that `format_unlock_key` has written as `text`.

    Raises `InvalidUnlockKey`. As in Docker Engine, the length is not checked here: a key of the
    wrong size does not open anything.
    """
    if not text.startswith(PREFIX):
        raise InvalidUnlockKey
    # Go's decoder skips line breaks anywhere and refuses padding in this form.
    body = text[len(PREFIX) :].replace("\r", "").replace("\n", "")
    if "=" in body:
        raise InvalidUnlockKey
    try:
        return base64.b64decode(body + "=" * (-len(body) % 4), validate=True)
    except (binascii.Error, ValueError):
        raise InvalidUnlockKey from None
