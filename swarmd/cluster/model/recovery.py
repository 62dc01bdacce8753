"""What a manager knows of its quorum and log, to tell what `--force-new-cluster` would lose."""

from __future__ import annotations

from msgspec import Struct

from swarmd.cluster.model.quorum import majority


class KnownManager(Struct, frozen=True):
    """A manager of the swarm, as one manager knows it. `own`: it is that manager itself."""

    node_id: str
    hostname: str
    addr: str
    reachable: bool
    leader: bool
    own: bool


class RecoveryPreview(Struct, frozen=True):
    """The quorum and log of a swarm as one manager sees them; indexes are those of the Raft log."""

    cluster_id: str
    node_id: str
    managers: tuple[KnownManager, ...]
    nodes: int
    term: int
    commit: int
    last: int

    @property
    def quorum(self) -> int:
        """Number of managers that must agree to a change."""
        return majority(len(self.managers))

    @property
    def reachable(self) -> int:
        """Number of reachable managers, including this one."""
        return sum(manager.reachable for manager in self.managers)

    @property
    def uncommitted(self) -> int:
        """Number of log entries that `--force-new-cluster` would drop.

        It is 0 for a single manager, which commits entries alone.
        """
        return self.last - self.commit if len(self.managers) > 1 else 0
