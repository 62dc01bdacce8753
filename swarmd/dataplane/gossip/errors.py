"""Errors in received gossip messages."""

from __future__ import annotations

from swarmd.base.errors import SwarmError


class BadMessage(SwarmError):
    """A gossip message cannot be parsed or exceeds a limit. It is dropped and counted."""


class Undecryptable(BadMessage):
    """No key of the keyring decrypts a gossip message.

    Perhaps it comes from another cluster, uses an old key, or is no gossip at all.
    """
