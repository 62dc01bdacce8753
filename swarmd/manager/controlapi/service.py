"""The whole `docker.swarmkit.v1.Control` service."""

from __future__ import annotations

from swarmd.manager.controlapi.clusters import ClusterCalls
from swarmd.manager.controlapi.configs import ConfigCalls
from swarmd.manager.controlapi.csi import VolumeCalls
from swarmd.manager.controlapi.extensions import ExtensionCalls
from swarmd.manager.controlapi.networks import NetworkCalls
from swarmd.manager.controlapi.nodes import NodeCalls
from swarmd.manager.controlapi.resources import ResourceCalls
from swarmd.manager.controlapi.secrets import SecretCalls
from swarmd.manager.controlapi.services import ServiceCalls
from swarmd.manager.controlapi.tasks import TaskCalls


class Control(
    ClusterCalls,
    NodeCalls,
    ServiceCalls,
    TaskCalls,
    NetworkCalls,
    SecretCalls,
    ConfigCalls,
    ExtensionCalls,
    ResourceCalls,
    VolumeCalls,
):
    """Reads the local store, after the RPC layer has confirmed leadership; writes through Raft.

    Every method takes (request, peer). The RPC layer has already checked `peer`, the caller; only
    the audit log uses it here.
    """

    SERVICE = "docker.swarmkit.v1.Control"
