"""Creates and rotates the keys with which nodes encrypt gossip and overlay traffic.

Works as in a stock manager. There are three keys for gossip and three for IPsec, created when the
cluster has none. After every 12 hours under the same leader, a new key of each kind replaces the
oldest one. Nodes recognise newer keys by their lamport time.

See docs/reference/protocol.md#network-keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Event, View, edit

GOSSIP = "networking:gossip"
IPSEC = "networking:ipsec"
SUBSYSTEMS = (GOSSIP, IPSEC)
KEYS_PER_SUBSYSTEM = 3
KEY_BYTES = 16
ROTATION_SECONDS = 12 * 3600.0


class KeyManager(Planner):
    """Writes the cluster's network keys (`Cluster.network_bootstrap_keys`) and their lamport time.

    It plans for one object, the default cluster. `Plan.memo` is the `PlanContext.uptime` at which
    this leader last wrote the keys, or else made its first plan. The 12 hours until the next
    rotation count from there, so they start anew with each leader.
    """

    name = "keymanager"
    owns = {"Cluster.network_bootstrap_keys", "Cluster.encryption_key_lamport_clock"}
    sees_tasks = False
    quiet_seconds = 0.0

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the id of the default cluster, once it exists."""
        cluster = view.cluster()
        return [] if cluster is None else [cluster.id]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the default cluster's id if the event shows it without network keys."""
        if isinstance(event.object, api.Cluster) and not event.object.network_bootstrap_keys:
            return self.all_keys(view)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Create the first network keys, or replace the oldest ones when 12 hours are over."""
        cluster = view.cluster()
        if cluster is None or cluster.id != key:
            return Plan()
        if not cluster.network_bootstrap_keys:
            return self._write(first_keys(cluster, context), context, "no network keys yet")
        began = context.memo if isinstance(context.memo, float) else context.uptime
        left = began + ROTATION_SECONDS - context.uptime
        if left <= 0:
            return self._write(rotated(cluster, context), context, "network keys are due")
        return Plan(wake_at=context.now + left, memo=began)

    def _write(self, cluster: api.Cluster, context: PlanContext, reason: str) -> Plan:
        return Plan(
            changes=(Update(cluster),),
            wake_at=context.now + ROTATION_SECONDS,
            memo=context.uptime,
            reason=reason,
        )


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
