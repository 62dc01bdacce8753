"""What is stored about local volumes: their bindings, and the volumes that nodes report.

The rules that use these facts are in `swarmd.cluster.scheduler.volumerules`.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Mapping
from enum import Enum

import msgspec
from msgspec import Struct
from msgspec.structs import replace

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
# File systems whose data is not on the host that mounts them, without the prefix "fuse.".
_SHARED_FILE_SYSTEMS = frozenset(
    """nfs nfs4 cifs smb3 smbfs ceph ceph-fuse glusterfs lustre gfs2 ocfs2 gpfs beegfs afs pvfs2
    moosefs mfs lizardfs saunafs juicefs seaweedfs sshfs s3fs gcsfuse rclone davfs""".split()  # noqa: SIM905
)


class CopyState(Enum):
    """What the leader expects of a bound copy."""

    NEW = "new"  # The next task creates it.
    CHOSEN = "chosen"  # An admin has chosen it, which overrides the older record of its node.
    USED = "used"  # It has the data of a service that exists, and must not be created again.
    IDLE = "idle"  # No such service exists, so the operator may remove it to start over.

    @property
    def has_data(self) -> bool:
        """True if a task must not start without the copy."""
        return self in (CopyState.CHOSEN, CopyState.USED)

    @property
    def is_pending(self) -> bool:
        """True if the copy's node may not have recorded its generation yet."""
        return self in (CopyState.NEW, CopyState.CHOSEN)


class Copy(Struct, frozen=True):
    """A volume or directory on one node, and the names of the services that are bound to it there.

    Names are stored, because the binding outlives the services and the node. `node_id` is "" for a
    new copy whose node the scheduler has yet to choose. `data_id` and `generation` are those of the
    node's `copies.CopyRecord`; they are empty until the node of an adopted copy reports one.
    """

    node_id: str
    hostname: str
    services: tuple[str, ...] = ()
    state: CopyState = CopyState.USED
    data_id: str = ""
    generation: int = 0


class Binding(Struct, frozen=True):
    """Where the volume of one name, or the directory at one path, is. Nearly all have one copy.

    A service that is in several `copies` has written to each, and waits for the operator's choice.
    `abandoned` has the ids of nodes whose copies were given up. It stands in for the records of
    nodes that keep none, or that have not been told yet.
    """

    volume: str
    copies: tuple[Copy, ...] = ()
    abandoned: tuple[str, ...] = ()

    @property
    def placed(self) -> list[Copy]:
        """The copies that have a node."""
        return [copy for copy in self.copies if copy.node_id]

    def node_of(self, service_name: str) -> str:
        """Return the id of the node to whose copy a service was bound first, or ""."""
        return next((copy.node_id for copy in self.copies if service_name in copy.services), "")

    def copy_on(self, node_id: str) -> Copy | None:
        """Return the bound copy on a node, if there is one."""
        return next((copy for copy in self.copies if copy.node_id == node_id), None)

    def with_copy(self, new: Copy) -> Binding:
        """Return the binding with `new`, which also gets the services of its node's former copy."""
        copies = {copy.node_id: copy for copy in self.copies}
        services = dict.fromkeys((*copies.get(new.node_id, new).services, *new.services))
        copies[new.node_id] = replace(new, services=tuple(services))
        abandoned = tuple(id for id in self.abandoned if id != new.node_id)
        return Binding(self.volume, tuple(copies.values()), abandoned)

    def without(self, *node_ids: str) -> Binding:
        """Return the binding after the copies on some nodes have been given up."""
        copies = tuple(copy for copy in self.copies if copy.node_id not in node_ids)
        return Binding(self.volume, copies, tuple(sorted({*self.abandoned, *node_ids} - {""})))


class _FormerCopy(Struct):
    tentative: bool = False


class _FormerBinding(Struct):
    copies: tuple[_FormerCopy, ...] = ()


def _decode(data: bytes) -> Binding:
    """Read a binding. Version 0.2.0 has the flag `tentative` in place of the state NEW."""
    binding = msgspec.json.decode(data, type=Binding)
    former = msgspec.json.decode(data, type=_FormerBinding)
    for copy, flags in zip(binding.copies, former.copies, strict=True):
        if flags.tentative:
            binding = binding.with_copy(replace(copy, state=CopyState.NEW))
    return binding


BINDINGS = ResourceKind(
    name="swarmd.volume-binding",
    type_url="swarmd/volume-binding",
    from_bytes=_decode,
    prefix="volume-binding-",
    description="The nodes that have the data of local volumes",
)


def binding_key(volume: str) -> str:
    """Return a volume's key in `BINDINGS`. Unlike volume names, resource names ignore case."""
    return hashlib.sha256(volume.encode()).hexdigest()[:32]


def is_path(source: str) -> bool:
    """True if the source of a mount is a host path, and not the name of a volume."""
    return source.startswith("/")


def is_shared_file_system(kind: str) -> bool:
    """True for a type of file system, as in /proc/mounts, that several hosts can mount."""
    return kind.removeprefix("fuse.") in _SHARED_FILE_SYSTEMS


def bound_device(options: Mapping[str, str]) -> str:
    """Return the host directory for which a volume with these driver options stands, or ""."""
    is_bind = not {"bind", "rbind"}.isdisjoint(options.get("o", "").split(","))
    device = options.get("device", "")
    return posixpath.normpath(device) if is_bind and is_path(device) else ""


def is_local(driver: str, options: Mapping[str, str]) -> bool:
    """True if a volume with this driver and these driver options keeps its data on its node."""
    has_server = any(word.startswith("addr=") for word in options.get("o", "").split(","))
    is_elsewhere = (kind := options.get("type", "")) == "tmpfs" or is_shared_file_system(kind)
    return driver in ("", "local") and not is_elsewhere and not has_server


def is_binding_off(labels: Mapping[str, str]) -> bool:
    """True if the labels of a volume, a service or the swarm turn binding off."""
    return labels.get(VOLUME_BINDING_LABEL, "").lower() in ("off", "false")


def reported_volumes(node: api.Node, label: str) -> frozenset[str]:
    """Return the valid names in one of a node's two reports. A Docker Engine reports none."""
    names = node.description.engine.labels.get(label, "")[:REPORT_LENGTH_MAX].split(",")
    return frozenset(filter(VOLUME_NAME.fullmatch, names))


def lists_all_volumes(node: api.Node) -> bool:
    """True if a node reports its volumes, and has not so many that some are left out."""
    labels = node.description.engine.labels
    longest = max(len(labels.get(key, "")) for key in (LOCAL_VOLUMES_LABEL, SHARED_VOLUMES_LABEL))
    return LOCAL_VOLUMES_LABEL in labels and longest + _NAME_LENGTH_MAX < REPORT_LENGTH_MAX


def labelled_volumes(task: api.Task, label: str) -> list[str]:
    """Return the valid names in one of the two labels that the scheduler gives a task."""
    return list(filter(VOLUME_NAME.fullmatch, task.annotations.labels.get(label, "").split(",")))
