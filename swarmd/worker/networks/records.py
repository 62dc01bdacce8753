"""One stored record for each standalone container that swarmd has attached to a swarm network.

Decisions read the record, never the container's labels. Labels serve only to adopt, once, a
container that has no record: version 0.2.0 kept none, and a crash or a restore can lose one.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from http import HTTPStatus
from ipaddress import IPv4Address
from pathlib import Path

import msgspec
from msgspec import Struct

from swarmd.cluster.model.networks import ATTACHMENT_LABEL, REQUESTED_LABEL, original_of
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import JsonClient, segment
from swarmd.worker.engine.container import task_of
from swarmd.worker.engine.ownership import RecordFiles, task_by_name
from swarmd.worker.networks.inspection import Inspection, PortBindings, inspect_container

log = logging.getLogger(__name__)

_KEY = re.compile(r"[0-9a-z]{25}")


class HostSettings(Struct, frozen=True, rename="pascal"):
    """The fields of a HostConfig that swarmd replaces for a container in an overlay network."""

    dns: tuple[str, ...] | None = None
    port_bindings: PortBindings | None = None


class AttachmentRecord(Struct, frozen=True):
    """What the engine cannot tell about a container. It never changes."""

    # What the attachments and the network service call the container. It is the container's id,
    # unless the container needed its addresses before it had one.
    key: str
    container_id: str
    # The ports that the user asked for, if they were withheld from the engine.
    port_bindings: PortBindings = {}
    # The DNS server that the engine was given instead of the user's `dns_servers`, if any.
    gateway: str = ""
    dns_servers: tuple[str, ...] = ()


def new_record(
    key: str, container_id: str, requested: HostSettings, given: HostSettings
) -> AttachmentRecord:
    """Record how the settings that the engine was `given` differ from those that were requested."""
    withheld = {} if given.port_bindings else requested.port_bindings or {}
    if not given.dns or given.dns == requested.dns:
        return AttachmentRecord(key, container_id, withheld)
    gateway = str(IPv4Address(given.dns[0]))
    return AttachmentRecord(key, container_id, withheld, gateway, requested.dns or ())


def adoption_labels(key: str, requested: HostSettings) -> dict[str, str]:
    """Return the labels from which `adopted_record` can restore a new container's record."""
    return {ATTACHMENT_LABEL: key, REQUESTED_LABEL: msgspec.json.encode(requested).decode()}


def adopted_record(
    container: Inspection, labels: Mapping[str, str], image_labels: Mapping[str, str]
) -> AttachmentRecord | None:
    """Return the record in a container's `adoption_labels`; None unless swarmd has written them.

    swarmd writes both labels together, with a new random key. So it has not written a key that the
    image has too, nor any on a task, whose labels a deployer chooses.
    """
    own = {name: value for name, value in labels.items() if image_labels.get(name) != value}
    key = own.get(ATTACHMENT_LABEL, "")
    if container.is_task or task_of(own) or not _KEY.fullmatch(key):
        return None
    given = HostSettings(container.dns_servers, container.port_bindings)
    try:
        requested = msgspec.json.decode(labels.get(REQUESTED_LABEL, ""), type=HostSettings)
        return new_record(key, container.id, requested, given)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None


class AttachmentRecords:
    """The records of this node, one file for each. A record lasts as long as its container."""

    def __init__(self, directory: Path) -> None:
        self._files = RecordFiles(directory, AttachmentRecord)
        self.by_key = self._files.all()

    def get(self, key: str) -> AttachmentRecord:
        """Return the stored record, or else that of an unchanged container whose id is `key`."""
        return self.by_key.get(key) or AttachmentRecord(key, key)

    def of(self, container_id: str) -> AttachmentRecord:
        """Like `get`, but by the container's id."""
        stored = (record for record in self.by_key.values() if record.container_id == container_id)
        return next(stored, AttachmentRecord(container_id, container_id))

    def add(self, record: AttachmentRecord) -> None:
        """Store a record, unless its key has one."""
        if record.key not in self.by_key:
            self._files.put(record.key, record)
            self.by_key[record.key] = record

    def delete(self, key: str) -> None:
        """Delete a record if there is one."""
        if self.by_key.pop(key, None):
            self._files.delete(key)

    async def adopt_key(self, calls: JsonClient, key: str) -> None:
        """Restore the record of `key` if it is missing. Raises `HTTPError`."""
        if key not in self.by_key and _KEY.fullmatch(key):
            for container_id in await self._candidates(calls, f"{ATTACHMENT_LABEL}={key}"):
                if container := await inspect_container(calls, container_id):
                    await self.adopt(calls, container)

    async def adopt_all(self, calls: JsonClient) -> None:
        """Restore all missing records. Raises `HTTPError` if the engine lists no containers."""
        for container_id in await self._candidates(calls, ATTACHMENT_LABEL):
            try:
                if container := await inspect_container(calls, container_id):
                    await self.adopt(calls, container)
            except HTTPError as error:
                log.info("the container %s is not adopted yet: %s", container_id, error.message)

    async def adopt(self, calls: JsonClient, container: Inspection) -> None:
        """Restore a container's record if it is missing. Raises `HTTPError`."""
        if not self._has(container.id) and (record := await _read_labels(calls, container)):
            self.add(record)

    async def _candidates(self, calls: JsonClient, label: str) -> list[str]:
        """The oldest is first, and so keeps its key if a tool has cloned it with its labels."""
        found = await calls.get("/containers/json", all=True, filters={"label": [label]}) or []
        return [
            listed["Id"]
            for listed in sorted(found, key=lambda listed: listed.get("Created", 0))
            if not (task_by_name(listed) or self._has(listed["Id"]))
        ]

    def _has(self, container_id: str) -> bool:
        return self.of(container_id).key in self.by_key


async def _read_labels(calls: JsonClient, container: Inspection) -> AttachmentRecord | None:
    labels = container.json["Config"].get("Labels") or {}
    began_in_swarm = original_of(container.json["HostConfig"].get("NetworkMode") or "")
    if not (labels.get(ATTACHMENT_LABEL) and (began_in_swarm or container.swarm_endpoints)):
        return None
    try:
        image = await calls.get(f"/images/{segment(container.json['Image'])}/json")
    except HTTPError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        # The image was removed by force. The first network still shows who created the container.
        return adopted_record(container, labels, {}) if began_in_swarm else None
    image_labels = (image.get("Config") or {}).get("Labels") or {}
    return adopted_record(container, labels, image_labels)
