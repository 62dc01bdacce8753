"""Calls for nodes. Changes that would cost the managers their quorum are refused."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import FailedPrecondition, Internal, InvalidArgument, NotFound
from swarmd.base.labels import DRAIN_LABEL
from swarmd.cluster.controllers.removal import with_removed
from swarmd.cluster.model.moves import parse_deadline
from swarmd.cluster.model.nodes import is_docker_engine
from swarmd.cluster.model.quorum import can_remove, is_needed
from swarmd.cluster.model.waitingjobs import check_docker_manager
from swarmd.cluster.store import Transaction, number
from swarmd.manager.controlapi.filters import matches_node
from swarmd.manager.controlapi.members import manager_status, member_of
from swarmd.manager.controlapi.objects import ObjectCalls, find, require_fields

_MANAGER, _WORKER = api.NodeRole.MANAGER, api.NodeRole.WORKER


class NodeCalls(ObjectCalls):
    """Implements GetNode, ListNodes, UpdateNode, RemoveNode."""

    async def get_node(self, request: api.GetNodeRequest, peer: object) -> api.GetNodeResponse:
        """Return one node. For a manager, include its Raft status as this manager sees it."""
        require_fields(request, "node_id")
        node = self.find(api.Node, request.node_id)
        response = api.GetNodeResponse(node=node)
        member = member_of(self.needs.members(), node.id)
        if member is not None:
            response.node.manager_status.CopyFrom(manager_status(member))
        return response

    async def list_nodes(
        self, request: api.ListNodesRequest, peer: object
    ) -> api.ListNodesResponse:
        """Return all nodes that match. For managers, include their Raft status."""
        filters = request.filters
        found = [
            node for node in self.needs.store.view().all(api.Node) if matches_node(filters, node)
        ]
        response = api.ListNodesResponse(nodes=found)
        members = {member.node_id: member for member in self.needs.members()}
        for node in response.nodes:
            if node.id in members:
                node.manager_status.CopyFrom(manager_status(members[node.id]))
        return response

    async def update_node(
        self, request: api.UpdateNodeRequest, peer: object
    ) -> api.UpdateNodeResponse:
        """Replace a node's spec. A demotion is refused if the managers would lose their quorum."""
        require_fields(request, "node_id", "node_version", "spec")
        id, spec = request.node_id, request.spec
        if DRAIN_LABEL in spec.annotations.labels:
            spec = _with_valid_drain(spec)

        def change(tx: Transaction) -> api.Node:
            stored = find(tx, api.Node, id)
            if spec.desired_role == _WORKER and stored.spec.desired_role == _MANAGER:
                self._check_demotion(tx, stored)
            is_promotion = spec.desired_role == _MANAGER and stored.spec.desired_role == _WORKER
            if is_promotion and is_docker_engine(stored):
                check_docker_manager(tx.all(api.Service))
            return tx.update_node_spec(id, request.node_version.index, spec)

        with self.needs.asking(id, peer):
            node = await self.needs.committer.update(change)
        response = api.UpdateNodeResponse()
        response.node.CopyFrom(node)  # takes half the time of the constructor
        return response

    def _check_demotion(self, tx: Transaction, node: api.Node) -> None:
        managers = tx.by(api.Node, "role", number(_MANAGER))
        if [manager.id for manager in managers] == [node.id]:
            raise FailedPrecondition("attempting to demote the last manager of the swarm")
        members = self.needs.members()
        member = member_of(members, node.id)
        if member is None:
            raise NotFound("can't find manager in raft memberlist")
        if not can_remove(members, node.id):
            raise FailedPrecondition(
                "can't remove member from the raft: this would result in a loss of quorum"
            )

    async def remove_node(
        self, request: api.RemoveNodeRequest, peer: object
    ) -> api.RemoveNodeResponse:
        """Delete a node and blacklist its certificate. A control loop ends its tasks later."""
        require_fields(request, "node_id")

        def check(tx: Transaction, node: api.Node) -> None:
            self._check_removal(node, request.force)
            self._blacklist(tx, node)

        with self.needs.asking(request.node_id, peer):
            await self._remove(api.Node, request.node_id, check)
        return api.RemoveNodeResponse()

    def _check_removal(self, node: api.Node, force: bool) -> None:
        members = self.needs.members()
        if node.spec.desired_role == _MANAGER and member_of(members, node.id) is not None:
            raise FailedPrecondition(
                f"node {node.id} is a cluster manager and is a member of the raft cluster. "
                "It must be demoted to worker before removal"
            )
        if member_of(members, node.id) is not None and is_needed(members, node.id):
            # The managers refuse a removed node, so its member could not confirm its own removal.
            raise FailedPrecondition(
                f"node {node.id} is still a member of the raft cluster, and the quorum needs it. "
                "Its demotion must be complete before removal"
            )
        if not force and node.status.state == api.NodeStatus.State.READY:
            raise FailedPrecondition(f"node {node.id} is not down and can't be removed")

    def _blacklist(self, tx: Transaction, node: api.Node) -> None:
        cluster = tx.cluster()
        if cluster is None:
            raise Internal("could not fetch cluster object")
        tx.update(with_removed(cluster, (node,), self.needs.clock.now()))


def _with_valid_drain(spec: api.NodeSpec) -> api.NodeSpec:
    """Return a spec with a valid drain label, or without the label if the node becomes active."""
    try:
        parse_deadline(spec.annotations.labels)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    draft = api.NodeSpec()
    draft.CopyFrom(spec)
    if spec.availability == api.NodeSpec.Availability.ACTIVE:
        del draft.annotations.labels[DRAIN_LABEL]
    return draft
