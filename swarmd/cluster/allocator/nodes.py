"""Gives nodes an address in `ingress` and in each overlay network that their tasks use.

It is the address of the node's load balancer in that network.

See docs/reference/behaviour.md#networks-of-a-node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from swarmd import api
from swarmd.cluster.allocator.allocations import is_allocated, is_overlay
from swarmd.cluster.allocator.ipam import CannotAllocate
from swarmd.cluster.allocator.reservations import Reservations
from swarmd.cluster.allocator.tasks import refuse
from swarmd.cluster.store import View, edit


def wanted_networks(
    view: View, used: Iterable[str], ingress: api.Network | None
) -> list[api.Network]:
    """Return the networks in which a node needs an address: `used` by its tasks, then `ingress`.

    Networks that are not overlay networks, or have no subnet yet, are left out. `ingress` is None
    if the cluster has no routing mesh.
    """
    ids = dict.fromkeys(used)
    if ingress is not None:
        ids.pop(ingress.id, None)
        ids[ingress.id] = None
    found = (view.get(api.Network, id) for id in ids)
    return [n for n in found if n is not None and is_allocated(n) and is_overlay(n)]


def attach(
    node: api.Node, wanted: list[api.Network], reservations: Reservations
) -> tuple[api.Node | None, dict[str, str]]:
    """Give a node an address in each of the `wanted` networks.

    Returns the changed node and an error text for the id of each network that gave no address.
    The node is None if it needs no change. Existing attachments keep their order and
    address; new ones are added at the end. An attachment without an address is never written,
    because engines refuse it.
    """
    needed = {network.id: network for network in wanted}
    kept = [a for a in node.attachments if a.network.id in needed and a.addresses]
    have = {attachment.network.id for attachment in kept}
    added, errors = [], {}
    for id, network in needed.items():
        if id in have:
            continue
        try:
            address = reservations.any_address(network)
        except CannotAllocate as error:
            errors[id] = str(error)
            continue
        attachment = api.NetworkAttachment(addresses=[address])
        attachment.network.CopyFrom(network)
        added.append(attachment)
    if not added and len(kept) == len(node.attachments):
        return None, errors
    draft = edit(node)
    del draft.attachments[:]
    draft.attachments.extend([*kept, *added])
    return draft, errors


def may_wait_for_node(task: api.Task) -> bool:
    """True for a task in the state in which its engine waits for the node's addresses."""
    return task.status.state == api.TaskState.PREPARING and bool(task.networks)


def explain_waiting(view: View, node_id: str, errors: Mapping[str, str]) -> Iterator[api.Task]:
    """Yield copies of the tasks that wait for an address of their node, with the reason.

    `errors` come from `attach`. An engine waits silently for 30 seconds, and then rejects the task.
    Its next report replaces the whole status, so the reason never has to be removed.
    """
    for task in filter(may_wait_for_node, view.by(api.Task, "node", node_id)):
        own = [
            errors[attachment.network.id]
            for attachment in task.networks
            if attachment.network.id in errors
        ]
        reason = f"{'; '.join(own)} for the task's node"
        if own and task.status.err != reason:
            yield refuse(task, reason)
