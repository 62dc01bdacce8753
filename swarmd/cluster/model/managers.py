"""`Remote`: a manager's address, as a node stores it."""

from __future__ import annotations

from msgspec import Struct


class Remote(Struct, frozen=True, order=True):
    """The address of a manager ("host:port"), and its node id; "" if only the address is known."""

    node_id: str
    addr: str
