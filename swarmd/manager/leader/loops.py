"""Lists the control loops that a leader runs. One that is missing here never runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from swarmd.cluster.allocator import Allocator
from swarmd.cluster.controllers.cron import CronController
from swarmd.cluster.controllers.keymanager import KeyManager
from swarmd.cluster.controllers.moves.autorebalance import AutoRebalancer
from swarmd.cluster.controllers.moves.mover import Mover
from swarmd.cluster.controllers.orphans import Orphans
from swarmd.cluster.controllers.releases.revisions import RevisionKeeper
from swarmd.cluster.controllers.releases.versions import VersionReaper
from swarmd.cluster.controllers.removal import AbsentNodes
from swarmd.cluster.controllers.rolemanager import RoleManager
from swarmd.cluster.controllers.rotation import Blacklist, RootRotation
from swarmd.cluster.controllers.signer import Signer
from swarmd.cluster.controllers.volumes.binder import VolumeBinder
from swarmd.cluster.controllers.volumes.bindingreaper import BindingReaper
from swarmd.cluster.controllers.volumes.transfers import TransferPlanner
from swarmd.cluster.model.networkkeys import KeyTimes
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.orchestrator.enforcer import ConstraintEnforcer
from swarmd.cluster.orchestrator.planner import Orchestrator
from swarmd.cluster.orchestrator.reaper import TaskReaper
from swarmd.cluster.planning import Planner
from swarmd.cluster.scheduler import Scheduler


def control_loops(
    members: Callable[[], Sequence[Member]],
    received_keys: Callable[[], Mapping[str, KeyTimes]] = dict,
) -> list[Planner]:
    """Return a new planner for each control loop, in the order in which they start.

    `members` returns the Raft members, and `received_keys` is `Dispatcher.received_keys`.
    """
    return [
        KeyManager(received_keys),
        Signer(),
        Allocator(),
        RoleManager(members),
        RootRotation(),
        Blacklist(),
        AbsentNodes(),
        Orphans(),
        CronController(),
        Orchestrator(),
        VolumeBinder(),
        BindingReaper(),
        Scheduler(),
        ConstraintEnforcer(),
        TaskReaper(),
        Mover(),
        TransferPlanner(),
        AutoRebalancer(),
        VersionReaper(),
        RevisionKeeper(),
    ]
