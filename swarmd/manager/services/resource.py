"""The service ResourceAllocator: attaches single containers to a swarm network.

An attachment is a task without a service, on the caller's node. The allocator gives it an address,
and the node gets it as an assignment. Deleting the task releases the address.

See docs/reference/protocol.md#network-attachments.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import InvalidArgument, NotFound, PermissionDenied, ResourceExhausted
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.store import Transaction, View
from swarmd.manager.interfaces import StoreWriter
from swarmd.transport.rpc.peer import Peer

INVALID_ARGUMENT = "invalid argument"
SHORT_ID_LENGTH = 12  # as `network ls` shows an id

# Maximum bytes of one request to attach: a container id, a network's name and some addresses,
# all of which are stored. A larger one is refused.
ATTACH_BYTES_MAX = 4096
# Maximum attachments of one node that are stored. At the limit a new one replaces one whose
# container has ended; if there is none, it is refused.
ATTACHMENTS_PER_NODE_MAX = 1000


def find_network(view: View, target: str) -> api.Network:
    """Return the attachable network whose id, or else name, or else short id is `target`.

    Raises NotFound or PermissionDenied with SwarmKit's texts.
    """
    network = view.get(api.Network, target) or view.named(api.Network, target)
    if network is None and len(target) >= SHORT_ID_LENGTH:
        matches = [found for found in view.all(api.Network) if found.id.startswith(target)]
        network = matches[0] if len(matches) == 1 else None
    if network is None:
        raise NotFound(f"network {target} not found")
    if not network.spec.attachable:
        raise PermissionDenied(f"network {target} not manually attachable")
    return network


def attachment_task(
    task_id: str, node_id: str, network_id: str, request: api.AttachNetworkRequest, now: float
) -> api.Task:
    """Return the task that represents one attachment, as a SwarmKit manager creates it."""
    task = api.Task(id=task_id, node_id=node_id, desired_state=api.TaskState.RUNNING)
    task.spec.attachment.container_id = request.container_id
    task.spec.networks.add(target=network_id, addresses=request.config.addresses)
    task.status.state = api.TaskState.NEW
    task.status.timestamp.CopyFrom(timestamp(now))
    task.status.message = "created"
    return task


def evict_ended_attachment(tx: Transaction, node_id: str) -> None:
    """If a node has the maximum number of attachments, delete one that has ended.

    Raises ResourceExhausted if none has.
    """
    held = [t for t in tx.by(api.Task, "node", node_id) if t.spec.HasField("attachment")]
    if len(held) < ATTACHMENTS_PER_NODE_MAX:
        return
    ended = next((task for task in held if has_ended(task)), None)
    if ended is None:
        raise ResourceExhausted(f"node has {len(held)} network attachments already")
    tx.delete(api.Task, ended.id)


class ResourceAllocator:
    """The gRPC service ResourceAllocator: attaches containers on the caller's node to networks."""

    SERVICE = "docker.swarmkit.v1.ResourceAllocator"

    def __init__(self, committer: StoreWriter, clock: Clock, entropy: Entropy) -> None:
        self._committer = committer
        self._clock = clock
        self._entropy = entropy

    async def attach_network(
        self, request: api.AttachNetworkRequest, peer: Peer
    ) -> api.AttachNetworkResponse:
        """Create the attachment task; its id is the attachment id.

        Raises `InvalidArgument` for an incomplete request, or one larger than `ATTACH_BYTES_MAX`.
        """
        if not request.HasField("config"):
            raise InvalidArgument(INVALID_ARGUMENT)  # a SwarmKit manager would crash here
        size = request.ByteSize()
        if size > ATTACH_BYTES_MAX:
            raise InvalidArgument(f"request of {size} bytes is larger than {ATTACH_BYTES_MAX}")
        task_id = new_id(self._entropy)

        def change(tx: Transaction) -> None:
            network = find_network(tx, request.config.target)
            evict_ended_attachment(tx, peer.node_id)
            now = self._clock.now()
            tx.create(attachment_task(task_id, peer.node_id, network.id, request, now))

        await self._committer.update(change)
        return api.AttachNetworkResponse(attachment_id=task_id)

    async def detach_network(
        self, request: api.DetachNetworkRequest, peer: Peer
    ) -> api.DetachNetworkResponse:
        """Delete an attachment task of the caller's own node.

        Raises `InvalidArgument` for an incomplete request.
        """
        attachment_id = request.attachment_id
        if not attachment_id:
            raise InvalidArgument(INVALID_ARGUMENT)

        def change(tx: Transaction) -> None:
            task = tx.get(api.Task, attachment_id)
            if task is None:
                raise NotFound(f"attachment {attachment_id} not found")
            if task.node_id != peer.node_id:
                raise PermissionDenied(f"attachment {attachment_id} doesn't belong to this node")
            tx.delete(api.Task, attachment_id)

        await self._committer.update(change)
        return api.DetachNetworkResponse()
