"""Chooses the manager for each session of the agent."""

from __future__ import annotations

from swarmd.base.entropy import Entropy
from swarmd.cluster.model.managers import Remote
from swarmd.node.remotes import OBSERVATION, Remotes


class ManagerPicker:
    """Prefers this node's own manager; after a session could not begin there, picks another."""

    def __init__(self, node_id: str, remotes: Remotes, entropy: Entropy) -> None:
        self._node_id = node_id
        self._remotes = remotes
        self._entropy = entropy
        self._avoid_own = False
        self.picked: Remote | None = None
        """The manager of the newest session or attempt; None for this node's own."""
        self.in_session = False

    def pick(self, *, own_serves: bool, lost_leader: str = "") -> Remote | None:
        """Return the manager for the next session; None for this node's own. Raises `NoRemotes`.

        `lost_leader` is an address that this node cannot reach. It is avoided if there is a choice.
        """
        others = [remote for remote in self._remotes.all() if remote.node_id != self._node_id]
        if own_serves and not (self._avoid_own and others):
            self.picked = None
        else:
            has_choice = any(remote.addr != lost_leader for remote in others)
            exclude = (
                (self._node_id, lost_leader) if lost_leader and has_choice else (self._node_id,)
            )
            self.picked = self._remotes.select(self._entropy, exclude=exclude)
        return self.picked

    def prefer_own(self) -> None:
        """Pick this node's own manager next, whatever happened there before."""
        self._avoid_own = False

    def observe(self, *, in_session: bool) -> None:
        """Note that a session has begun, or that it ended or failed, and rate its manager."""
        if not in_session:
            self._avoid_own = self.picked is None and not self.in_session
        self.in_session = in_session
        if self.picked is not None:
            self._remotes.observe_if_known(self.picked, OBSERVATION if in_session else -OBSERVATION)
