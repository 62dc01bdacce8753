"""Calls for cluster volumes. They are only stored: no storage plugin is called.

SwarmKit managers older than 23.0 do not know this type. They drop a whole entry of the log if it
contains a volume, and the entry may also hold changes of other callers. So no volume is written
while such a manager is a member.

See docs/reference/protocol.md#engine-releases.
"""

from __future__ import annotations

import re

from swarmd import api
from swarmd.base.errors import FailedPrecondition, InvalidArgument
from swarmd.cluster.store import Transaction, View, edit
from swarmd.manager.controlapi.filters import matches_volume
from swarmd.manager.controlapi.interfaces import NameTaken, listed
from swarmd.manager.controlapi.objects import ObjectCalls, find, replace_labels, require_fields

ENGINE_MAJOR_MIN = 23
_FIXED_MESSAGES = (
    ("AccessibilityRequirements", "AccessibilityRequirements"),
    ("driver", "Driver"),
    ("access_mode", "AccessMode"),
    ("secrets", "Secrets"),
    ("capacity_range", "CapacityRange"),
)


class VolumeCalls(ObjectCalls):
    """Implements CreateVolume, GetVolume, ListVolumes, UpdateVolume, RemoveVolume."""

    async def create_volume(
        self, request: api.CreateVolumeRequest, peer: object
    ) -> api.CreateVolumeResponse:
        """Store a new volume."""
        require_fields(request, "spec", otherwise="spec must not be nil")
        _check_volume_spec(request.spec)

        def check(tx: Transaction) -> None:
            self._check_managers(tx)
            ids = [entry.secret for entry in request.spec.secrets]
            missing = [id for id in ids if tx.get(api.Secret, id) is None]
            if missing:
                word, joined = listed(missing, "secret")
                raise InvalidArgument(f"{word} not found: {joined}")

        wanted = api.Volume(id=self.new_id(), spec=request.spec)
        return api.CreateVolumeResponse(volume=await self._create(wanted, NameTaken(), check))

    async def get_volume(
        self, request: api.GetVolumeRequest, peer: object
    ) -> api.GetVolumeResponse:
        """Return one volume, by id."""
        return api.GetVolumeResponse(volume=self.find(api.Volume, request.volume_id))

    async def list_volumes(
        self, request: api.ListVolumesRequest, peer: object
    ) -> api.ListVolumesResponse:
        """Return all volumes that match."""
        found = self.needs.store.view().all(api.Volume)
        if request.HasField("filters"):
            found = [volume for volume in found if matches_volume(request.filters, volume)]
        return api.ListVolumesResponse(volumes=found)

    async def update_volume(
        self, request: api.UpdateVolumeRequest, peer: object
    ) -> api.UpdateVolumeResponse:
        """Change labels and availability. Nothing else can be changed."""
        require_fields(request, "volume_id", otherwise="VolumeID must not be empty")
        require_fields(request, "spec", otherwise="Spec must not be empty")
        require_fields(request, "volume_version", otherwise="VolumeVersion must not be empty")

        def change(tx: Transaction) -> api.Volume:
            self._check_managers(tx)
            stored = find(tx, api.Volume, request.volume_id)
            _check_fixed(stored.spec, request.spec)
            volume = edit(stored)
            volume.meta.version.CopyFrom(request.volume_version)
            replace_labels(volume.spec.annotations, request.spec.annotations)
            volume.spec.availability = request.spec.availability
            return tx.update(volume)

        return api.UpdateVolumeResponse(volume=await self.needs.committer.update(change))

    async def remove_volume(
        self, request: api.RemoveVolumeRequest, peer: object
    ) -> api.RemoveVolumeResponse:
        """Delete a volume that no storage plugin has created, or any with `force`.

        Other volumes are only marked for deletion: a SwarmKit manager, which can call the plugin,
        may delete them later.
        """

        def change(tx: Transaction) -> None:
            self._check_managers(tx)
            stored = find(tx, api.Volume, request.volume_id)
            if not request.force and stored.publish_status:
                raise FailedPrecondition("volume is still in use")
            if request.force or not stored.volume_info.volume_id:
                tx.delete(api.Volume, stored.id)
                return
            volume = edit(stored)
            volume.pending_delete = True
            tx.update(volume)

        await self.needs.committer.update(change)
        return api.RemoveVolumeResponse()

    def _check_managers(self, view: View) -> None:
        old = []
        for member in self.needs.members():
            node = view.get(api.Node, member.node_id)
            if node is not None and _is_too_old(node.description.engine.engine_version):
                old.append(node.id)
        if old:
            raise FailedPrecondition(
                "cluster volumes need every manager to run engine "
                f"{ENGINE_MAJOR_MIN}.0 or later; older: {', '.join(sorted(old))}"
            )


def _is_too_old(version: str) -> bool:
    major = re.match(r"\d+", version)
    return major is not None and int(major.group()) < ENGINE_MAJOR_MIN


def _check_volume_spec(spec: api.VolumeSpec) -> None:
    if not spec.HasField("driver"):
        raise InvalidArgument("driver must be specified")
    if not spec.annotations.name:
        raise InvalidArgument("meta: name must be provided")
    if not spec.HasField("access_mode"):
        raise InvalidArgument("AccessMode must not be nil")
    if spec.access_mode.WhichOneof("access_type") is None:
        raise InvalidArgument("Volume AccessMode must specify either Mount or Block access type")


def _check_fixed(stored: api.VolumeSpec, wanted: api.VolumeSpec) -> None:
    if wanted.annotations.name != stored.annotations.name:
        raise InvalidArgument("Name cannot be updated")
    if wanted.group != stored.group:
        raise InvalidArgument("Group cannot be updated")
    for field, shown in _FIXED_MESSAGES:
        same = getattr(wanted, field) == getattr(stored, field)
        if field != "secrets":
            same = same and wanted.HasField(field) == stored.HasField(field)
        if not same:
            raise InvalidArgument(f"{shown} cannot be updated")
