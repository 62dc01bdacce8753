"""Brings Docker Engine nodes up to date with the network keys, one key at a time.

An engine takes over only one new key of each subsystem per message (libnetwork's
`handleKeyChange`). If it missed two steps of a rotation and got just the current keys, it would
keep sending with an old key, and stay cut off from all overlay networks until it restarts.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarmd import api
from swarmd.base.entropy import Entropy
from swarmd.cluster.controllers.keymanager import KEY_BYTES
from swarmd.cluster.model.networkkeys import KeyTimes, lagging_engines, times_of
from swarmd.cluster.model.nodes import swarmd_version
from swarmd.cluster.store import View

Keys = Sequence[api.EncryptionKey]


def steps_between(held: KeyTimes, current: Keys, entropy: Entropy) -> list[Keys]:
    """Return the sets of keys that lead from `held` to `current`, which is the last of them.

    Engines recognise a key by its time alone, so random bytes stand in for the keys that are gone.
    """
    times = times_of(current)
    gone: dict[str, list[api.EncryptionKey]] = {}
    new: dict[str, list[api.EncryptionKey]] = {}
    for subsystem, time in sorted(set(held).difference(times)):
        key = api.EncryptionKey(
            subsystem=subsystem, lamport_time=time, key=entropy.token(KEY_BYTES)
        )
        gone.setdefault(subsystem, []).append(key)
    for key in sorted(current, key=lambda key: key.lamport_time):
        if (key.subsystem, key.lamport_time) not in held:
            new.setdefault(key.subsystem, []).append(key)
    kept = [key for key in current if (key.subsystem, key.lamport_time) in held]
    steps: list[Keys] = [
        [
            *(key for keys in gone.values() for key in keys[count:]),
            *kept,
            *(key for keys in new.values() for key in keys[:count]),
        ]
        for count in range(1, max(map(len, gone.values()), default=0))
    ]
    return [*steps, current]


class KeyDelivery:
    """Which keys each Docker Engine node was sent during one leadership, and which it has."""

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._sent: dict[str, KeyTimes] = {}
        self.received: dict[str, KeyTimes] = {}
        """By node id, the last keys that were followed by a heartbeat."""

    def open_stream(self, view: View, node_id: str, *, restarted: bool) -> None:
        """Note a new session stream. What was sent on the previous one may have been lost.

        An engine that has `restarted` has no keys, and takes any set.
        """
        cluster, node = view.cluster(), view.get(api.Node, node_id)
        self._sent.pop(node_id, None)
        if cluster is None or node is None or swarmd_version(node):
            return
        current = times_of(cluster.network_bootstrap_keys)
        if restarted:
            self.received[node_id] = current
        elif node_id not in self.received:
            self.received[node_id] = lagging_engines(view, cluster).get(node_id, current)
        self._sent[node_id] = self.received[node_id]

    def next_keys(self, view: View, node_id: str) -> list[Keys]:
        """Return the keys for each of the messages that a node is to get now; at least one.

        A node that was removed gets no keys.
        """
        cluster = view.cluster()
        if cluster is None or node_id in cluster.blacklisted_certificates:
            return [()]
        current = cluster.network_bootstrap_keys
        if node_id not in self._sent:
            return [current]
        held, self._sent[node_id] = self._sent[node_id], times_of(current)
        if held == self._sent[node_id]:
            return [current]
        return steps_between(held, current, self._entropy)

    def note_heartbeat(self, node_id: str) -> None:
        """Take a heartbeat as the sign that the node's connection has delivered its keys."""
        if node_id in self._sent:
            self.received[node_id] = self._sent[node_id]

    def forget(self, node_id: str) -> None:
        """Forget a node that was deleted."""
        self._sent.pop(node_id, None)
        self.received.pop(node_id, None)
