"""Changes the address of a manager: checks before the change, and what follows from it."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from swarmd import api
from swarmd.base.aio import changes
from swarmd.base.errors import FailedPrecondition, SwarmError
from swarmd.cluster.model.names import node_name

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

log = logging.getLogger(__name__)

NAMES_SHOWN_MAX = 5


def check_new_address(manager: Manager, node_id: str, addr: str) -> None:
    """Refuse a new address if some nodes could not find their only manager there.

    Connected nodes are told the new address. The others know only the old address, and no other
    manager to ask. Raises `FailedPrecondition` with their names.
    """
    lost = disconnected_nodes(manager, node_id)
    if not lost:
        return
    names = ", ".join(lost[:NAMES_SHOWN_MAX]) + (", ..." if len(lost) > NAMES_SHOWN_MAX else "")
    raise FailedPrecondition(
        f"This is the only manager, and {len(lost)} node(s) that are not connected now know it by "
        f"its present address alone: {names}. They will not find it at {addr} and have to leave "
        "and join again. Use `--force` to change the address anyway."
    )


def disconnected_nodes(manager: Manager, node_id: str) -> list[str]:
    """Return the host names (or ids) of nodes that a sole manager cannot tell its new address."""
    if len(manager.raft.members()) > 1:
        return []
    nodes = manager.store.view().all(api.Node)
    ready = api.NodeStatus.State.READY
    return sorted(
        node_name(node) for node in nodes if node.id != node_id and node.status.state != ready
    )


async def follow_address(
    manager: Manager, moved: Callable[[], None], settled: Callable[[], Awaitable[None]]
) -> None:
    """Call `moved` whenever this manager's address in the member list changes.

    Call `settled` at the start and after each change, unless this manager still has to request
    another address. Runs until cancelled.
    """
    known = manager.address.known
    with changes(manager.raft.subscribe) as changed:
        while True:
            if manager.address.settled:
                await _remember(settled)
            await changed.wait()
            changed.clear()
            now = manager.address.known
            if now and now != known:
                known = now
                moved()


async def _remember(settled: Callable[[], Awaitable[None]]) -> None:
    try:
        await settled()
    except (SwarmError, OSError) as error:
        log.warning("could not save the address of this manager: %s", error)
