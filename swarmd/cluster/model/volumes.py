"""What is stored about local volumes: their bindings, and the volumes that nodes report.

The rules that use these facts are in `swarmd.cluster.scheduler.volumerules`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

import msgspec
from msgspec import Struct

from swarmd import api
from swarmd.base.labels import VOLUME_BINDING_LABEL
from swarmd.cluster.model.resourcekind import ResourceKind

# Engine labels with the names of a node's volumes, separated by commas: those whose data is on the
# node, and the others, such as NFS mounts. A manager reads `REPORT_LENGTH_MAX` characters of each.
LOCAL_VOLUMES_LABEL = "swarmd.volumes"
SHARED_VOLUMES_LABEL = "swarmd.shared-volumes"
REPORT_LENGTH_MAX = 16 << 10
# Labels that the scheduler gives a task, with names of volumes in the same form. The node does not
# start the task while a stopping one has an exclusive volume, and never creates an existing one.
EXCLUSIVE_VOLUMES_LABEL = "swarmd.exclusive-volumes"
EXISTING_VOLUMES_LABEL = "swarmd.existing-volumes"

_NAME_LENGTH_MAX = 255
VOLUME_NAME = re.compile(rf"[a-zA-Z0-9][a-zA-Z0-9_.-]{{0,{_NAME_LENGTH_MAX - 1}}}")
# Values of the option `type` with which a volume of the driver `local` keeps nothing on its node.
_OTHER_STORAGE = ("nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "tmpfs")


class Copy(Struct, frozen=True):
    """A volume on one node, and the names of the services that are bound to it there.

    Names are stored, because the binding outlives the services and the node.
    """

    node_id: str
    hostname: str
    services: tuple[str, ...] = ()
    tentative: bool = False
    """True for a new volume, until a task is known to have started with it."""
    used_by: tuple[str, ...] = ()
    """The ids of services that have used this copy. It must not be recreated while one exists."""


class Binding(Struct, frozen=True):
    """Where the volume of one name is. Nearly all volumes have exactly one copy.

    A service is in at most one of the `copies`, and the oldest copy is first. `abandoned` has the
    ids of nodes whose copies were given up, so that their reports do not bind the volume again.

    `scaled_out` has, by a service's name, the ids of the nodes on which it has had the volume while
    it had several replicas. The entry goes when its only task runs with its bound copy again.

    `known_at_backup` is empty unless the binding was restored from a backup and is not confirmed
    yet. It then has the ids of the nodes that had the volume according to that backup.
    """

    volume: str
    copies: tuple[Copy, ...] = ()
    abandoned: tuple[str, ...] = ()
    scaled_out: dict[str, tuple[str, ...]] = {}
    known_at_backup: tuple[str, ...] = ()

    def node_of(self, service_name: str) -> str:
        """Return the id of the node to whose copy a service is bound, or ""."""
        return next((copy.node_id for copy in self.copies if service_name in copy.services), "")


BINDINGS = ResourceKind(
    name="swarmd.volume-binding",
    type_url="swarmd/volume-binding",
    from_bytes=msgspec.json.Decoder(Binding).decode,
    prefix="volume-binding-",
    description="The nodes that have the data of local volumes",
)


def binding_key(volume: str) -> str:
    """Return a volume's key in `BINDINGS`. Unlike volume names, resource names ignore case."""
    return hashlib.sha256(volume.encode()).hexdigest()[:32]


def is_local(driver: str, options: Mapping[str, str]) -> bool:
    """True if a volume with this driver and these driver options keeps its data on its node."""
    has_server = any(word.startswith("addr=") for word in options.get("o", "").split(","))
    return driver in ("", "local") and options.get("type") not in _OTHER_STORAGE and not has_server


def is_binding_off(labels: Mapping[str, str]) -> bool:
    """True if the labels of a volume, a service or the swarm turn binding off."""
    return labels.get(VOLUME_BINDING_LABEL, "").lower() in ("off", "false")


def reported_volumes(node: api.Node, label: str) -> frozenset[str]:
    """Return the valid names in one of a node's two reports. A Docker Engine reports none."""
    names = node.description.engine.labels.get(label, "")[:REPORT_LENGTH_MAX].split(",")
    return frozenset(filter(VOLUME_NAME.fullmatch, names))


def is_reported_missing(node: api.Node, volume: str) -> bool:
    """True if a ready node has reported all its local volumes, and `volume` is not among them."""
    report = node.description.engine.labels.get(LOCAL_VOLUMES_LABEL)
    is_complete = report is not None and len(report) + _NAME_LENGTH_MAX < REPORT_LENGTH_MAX
    is_ready = node.status.state == api.NodeStatus.State.READY
    return is_ready and is_complete and volume not in reported_volumes(node, LOCAL_VOLUMES_LABEL)


def labelled_volumes(task: api.Task, label: str) -> list[str]:
    """Return the valid names in one of the two labels that the scheduler gives a task."""
    return list(filter(VOLUME_NAME.fullmatch, task.annotations.labels.get(label, "").split(",")))
