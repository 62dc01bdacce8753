"""Makes a node's role equal to its desired role, and removes the Raft members of non-managers.

Works as in a SwarmKit manager. A promotion is written immediately; the node then renews its
certificate and joins. A demotion first removes the member from Raft, if the others keep a quorum,
and only then writes the role. A leader that is demoted hands leadership over, and the next leader
does the rest. Members whose node was deleted, or is a worker, are removed, too.

See docs/reference/protocol.md#demotion.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from swarmd import api
from swarmd.cluster.model.quorum import Member, can_remove
from swarmd.cluster.planning import Effect, Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Action, Event, View, edit

RETRY_SECONDS = 5.0


class RemoveRaftMember(Effect, frozen=True):
    """Remove the Raft member of the node `node_id`. Does nothing if that node is not a member.

    The function that carries it out first asks the other members, to be sure that they keep a
    quorum, and limits the wait (5 s in a SwarmKit manager).
    """

    node_id: str


class TransferLeadership(Effect, frozen=True):
    """Hand leadership to another manager, because the leader itself (`node_id`) was demoted.

    The function that carries this out raises an error if it fails.
    """

    node_id: str


class RoleManager(Planner):
    """Writes `Node.role`, and removes the Raft members of nodes that are not managers.

    It plans one node at a time: a key is a node id. `members` returns the current Raft members.
    They are not in the store, so no event tells of a change. The code that creates this planner
    should have it plan again when members change; without that, a retry every 5 s notices it.
    """

    name = "rolemanager"
    owns = {"Node.role"}
    sees_tasks = False
    quiet_seconds = 0.0

    def __init__(self, members: Callable[[], Sequence[Member]]) -> None:
        self._members = members

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of all nodes, then those of Raft members whose node was deleted."""
        nodes = [node.id for node in view.all(api.Node)]
        orphans = {member.node_id for member in self._members()}.difference(nodes)
        return [*nodes, *sorted(orphans)]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the id of a node that was deleted, or whose role is not the desired one."""
        node = event.object
        if not isinstance(node, api.Node):
            return []
        settled = node.role == node.spec.desired_role
        return [] if settled and event.action is not Action.DELETE else [node.id]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Take the next step to give the node `key` its desired role."""
        node = view.get(api.Node, key)
        if node is None:
            return self._evict(key, context)
        if node.role == node.spec.desired_role:
            # A demoted node can be a member again if it joined before it had its new certificate.
            return Plan() if node.role == api.NodeRole.MANAGER else self._evict(key, context)
        if node.spec.desired_role == api.NodeRole.MANAGER:
            return _set_role(node, api.NodeRole.MANAGER)
        if self._member(key) is None:
            return _set_role(node, api.NodeRole.WORKER)
        return self._evict(key, context)

    def _evict(self, node_id: str, context: PlanContext) -> Plan:
        """Remove a node from the Raft group, or plan again later if the quorum would be lost."""
        member = self._member(node_id)
        if member is None:
            return Plan()
        again = context.now + RETRY_SECONDS
        if not can_remove(self._members(), node_id):
            return Plan(wake_at=again)
        if member.leader:
            return Plan(
                effects=(TransferLeadership(node_id),),
                wake_at=again,
                reason="demoted; handing leadership over",
            )
        return Plan(
            effects=(RemoveRaftMember(node_id),),
            wake_at=again,
            reason="no longer a manager; leaving raft",
        )

    def _member(self, node_id: str) -> Member | None:
        found = (member for member in self._members() if member.node_id == node_id)
        return next(found, None)


def _set_role(node: api.Node, role: api.NodeRole) -> Plan:
    draft = edit(node)
    draft.role = role
    word = "promoted" if role == api.NodeRole.MANAGER else "demoted"
    return Plan(changes=(Update(draft),), reason=word)
