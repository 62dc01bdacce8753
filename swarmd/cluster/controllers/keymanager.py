"""Creates and rotates the keys with which nodes encrypt gossip and overlay traffic.

There are three keys for gossip and three for IPsec, created when the cluster has none. In a *step*,
a new key of each kind replaces the oldest one. Nodes that are one step apart understand each other.
As in Docker Engine, there is a step after every 12 hours under the same leader. After the removal
of a node, and on request, three steps in quick succession replace all keys.

See docs/reference/protocol.md#network-keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.controllers.removal import affects_removed_nodes
from swarmd.cluster.model.networkkeys import (
    ROTATION,
    KeyTimes,
    LaggingEngines,
    RotationState,
    lagging_engines,
    times_of,
)
from swarmd.cluster.model.nodes import swarmd_version
from swarmd.cluster.planning import Create, Key, Plan, PlanContext, Planner, Together, Update
from swarmd.cluster.store import Event, View, edit

GOSSIP = "networking:gossip"
IPSEC = "networking:ipsec"
SUBSYSTEMS = (GOSSIP, IPSEC)
KEYS_PER_SUBSYSTEM = 3
KEY_BYTES = 16
ROTATION_SECONDS = 12 * 3600.0
# The time that nodes get to apply a step before the next. It is longer than the default heartbeat
# period, so that the leader learns which Docker Engines have followed.
STEP_SECONDS = 7.0
# The time between steps while some nodes have not yet registered with a new leader.
TAKEOVER_STEP_SECONDS = 20.0

_State = api.NodeStatus.State


class KeyManager(Planner):
    """Writes the cluster's network keys, their lamport time, and the `RotationState`.

    It plans for one object, the default cluster. `Plan.memo` is the `PlanContext.uptime` at which
    this leader last wrote the keys, or else made its first plan. The time until the next step
    counts from there, so it starts anew with each leader.
    """

    name = "keymanager"
    owns = {
        "Cluster.network_bootstrap_keys",
        "Cluster.encryption_key_lamport_clock",
        "Extension",
        "Resource",
        "Resource.payload",
    }
    sees_tasks = False
    quiet_seconds = 0.0

    def __init__(self, received: Callable[[], Mapping[str, KeyTimes]] = dict) -> None:
        """`received` returns the keys that the dispatcher knows Docker Engines to have, by node."""
        self._received = received

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the id of the default cluster, once it exists."""
        cluster = view.cluster()
        return [] if cluster is None else [cluster.id]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the default cluster's id if it lacks keys, or if a rotation may be due."""
        lacks = isinstance(event.object, api.Cluster) and not event.object.network_bootstrap_keys
        if lacks or affects_removed_nodes(event) or ROTATION.includes(event.object):
            return self.all_keys(view)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Create the first network keys, or take the next step if it is due."""
        cluster = view.cluster()
        if cluster is None or cluster.id != key:
            return Plan()
        if not cluster.network_bootstrap_keys:
            first = Update(first_keys(cluster, context))
            wake_at = context.now + ROTATION_SECONDS
            return Plan((first,), (), wake_at, context.uptime, "no network keys yet")
        stored = ROTATION.get(view, "") or RotationState()
        state = _restarted_if_needed(stored, cluster)
        began = context.memo if isinstance(context.memo, float) else context.uptime
        changes: list[Create | Update] = []
        reason = "the state of the key rotation has changed"
        held = lagging_engines(view, cluster)
        if context.uptime >= began + _pause_seconds(view, state):
            held = dict.fromkeys(_engines(view), times_of(cluster.network_bootstrap_keys)) | held
            cluster, began = rotated(cluster, context), context.uptime
            state = replace(state, steps_left=max(0, state.steps_left - 1))
            changes.append(Update(cluster))
            reason = "network keys are due"
        state = self._with_lagging(state, held, view, cluster)
        if state != stored:
            changes += _store_state(view, state, context)
        left = began + _pause_seconds(view, state) - context.uptime
        if state.steps_left or state.lagging:  # no event tells of registrations and heartbeats
            left = min(left, STEP_SECONDS)
        return Plan(
            changes=(Together(tuple(changes)),) if len(changes) > 1 else tuple(changes),
            wake_at=context.now + left,
            memo=began,
            reason=reason if changes else "",
        )

    def _with_lagging(
        self, state: RotationState, held: Mapping[str, KeyTimes], view: View, cluster: api.Cluster
    ) -> RotationState:
        """Return `state` with those nodes of `held` that are not known to have the current keys."""
        current, received = times_of(cluster.network_bootstrap_keys), self._received()
        groups: dict[KeyTimes, list[str]] = {}
        for node_id in sorted(held):
            node, times = view.get(api.Node, node_id), received.get(node_id, held[node_id])
            if times != current and node is not None and not swarmd_version(node):
                groups.setdefault(times, []).append(node_id)
        lagging = tuple(LaggingEngines(times, tuple(ids)) for times, ids in groups.items())
        clock = cluster.encryption_key_lamport_clock if lagging else 0
        return replace(state, lagging=lagging, clock=clock)


def _restarted_if_needed(state: RotationState, cluster: api.Cluster) -> RotationState:
    """Return `state` with all steps left, after a request or the removal of a node.

    Every removal counts: a node does not tell the managers that it leaves, and could keep its keys.
    """
    if not state.requested and set(cluster.blacklisted_certificates).issubset(state.removed):
        return state
    removed = tuple(sorted(cluster.blacklisted_certificates))
    return replace(state, requested=False, steps_left=KEYS_PER_SUBSYSTEM, removed=removed)


def _pause_seconds(view: View, state: RotationState) -> float:
    if not state.steps_left:
        return ROTATION_SECONDS
    registering = any(
        node.status.state == _State.UNKNOWN and node.HasField("description")
        for node in view.all(api.Node)
    )
    return TAKEOVER_STEP_SECONDS if registering else STEP_SECONDS


def _engines(view: View) -> list[str]:
    described = (node for node in view.all(api.Node) if node.HasField("description"))
    return [node.id for node in described if not swarmd_version(node)]


def _store_state(view: View, state: RotationState, context: PlanContext) -> list[Create | Update]:
    if resource := ROTATION.find(view, ""):
        return [Update(ROTATION.updated(resource, state))]
    objects = ROTATION.registration(view, context.new_id), ROTATION.new(context.new_id(), "", state)
    return [Create(created) for created in objects if created is not None]


def first_keys(cluster: api.Cluster, context: PlanContext) -> api.Cluster:
    """Return the cluster with its first network keys, those for gossip first, and a lamport time.

    The time starts at random (0 to 65535). This keeps the keys of a re-created cluster from looking
    older than those that its nodes still have.
    """
    draft = edit(cluster)
    draft.encryption_key_lamport_clock = int.from_bytes(context.token(2), "big")
    for subsystem in SUBSYSTEMS:
        for _ in range(KEYS_PER_SUBSYSTEM):
            _add_key(draft, subsystem, context)
    return draft


def rotated(cluster: api.Cluster, context: PlanContext) -> api.Cluster:
    """Return a copy of the cluster with one new network key for gossip and one for IPsec.

    Each replaces the oldest key of its kind, if there is no room for another.
    """
    draft = edit(cluster)
    held = list(cluster.network_bootstrap_keys)
    known = list(dict.fromkeys(key.subsystem for key in held))
    del draft.network_bootstrap_keys[:]
    for subsystem in known:
        keys = [key for key in held if key.subsystem == subsystem]
        draft.network_bootstrap_keys.extend(_without_oldest(keys))
        _add_key(draft, subsystem, context)
    return draft


def _without_oldest(keys: Sequence[api.EncryptionKey]) -> list[api.EncryptionKey]:
    """Return `keys` in their order, without the oldest if there is no room for another one."""
    surplus = len(keys) - (KEYS_PER_SUBSYSTEM - 1)
    by_age = sorted(range(len(keys)), key=lambda index: keys[index].lamport_time)
    dropped = set(by_age[: max(surplus, 0)])
    return [key for index, key in enumerate(keys) if index not in dropped]


def _add_key(cluster: api.Cluster, subsystem: str, context: PlanContext) -> None:
    cluster.encryption_key_lamport_clock += 1
    cluster.network_bootstrap_keys.add(
        subsystem=subsystem,
        algorithm=api.EncryptionKey.Algorithm.AES_128_GCM,
        key=context.token(KEY_BYTES),
        lamport_time=cluster.encryption_key_lamport_clock,
    )
