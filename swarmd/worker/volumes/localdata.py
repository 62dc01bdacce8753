"""Connects this node's records of copies with its engine, its disk and the leader."""

from __future__ import annotations

import asyncio
import logging
import math
import posixpath
import re
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec

from swarmd import api
from swarmd.base.aio import until
from swarmd.base.clock import Clock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import SwarmError
from swarmd.base.files import replace_durably
from swarmd.base.labels import HOST_FACILITY, REPORT_LABEL
from swarmd.base.ratelimit import LogThrottle
from swarmd.cluster.model import volumes
from swarmd.cluster.model.copies import REPORT_BYTES_MAX, PathKind, Report, claims_of
from swarmd.cluster.scheduler.mounts import devices, mounted_volumes
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.helper import HelperContainer
from swarmd.worker.volumes.copyrecords import CopyRecords, Saved
from swarmd.worker.volumes.hostpaths import HostPaths

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

# A volume plugin that hangs delays the engine's list, but must not delay the node's session.
LIST_TIMEOUT_SECONDS = 3.0
SURVEY_SECONDS = 10.0
# How often the use of volumes is recorded, and the paths that need a helper container are examined.
THOROUGH_SECONDS = 3600.0
ANONYMOUS_MAX = 24  # services in a report, and paths of each
HOLDER_NAME = "swarmd-volume-holder"

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_IF_CREATED = {PathKind.EMPTY: PathKind.CREATED, PathKind.DIRECTORY: PathKind.WRITTEN}
_ENGINE_ERRORS = (SwarmError, HTTPError, OSError, LookupError, TypeError, AttributeError)


class LocalData:
    """The volumes and host directories of this node. `file` holds the `records`."""

    def __init__(self, engine: EngineConnector, file: Path, clock: Clock) -> None:
        async def write(saved: Saved) -> None:
            await asyncio.to_thread(replace_durably, file, msgspec.json.encode(saved), 0o600)

        self.records = CopyRecords(_load(file), write, clock, SystemEntropy())
        self._calls = engine.calls
        self._clock = clock
        self._paths = HostPaths(engine, self.records.saved.mount_points)
        self._holder = HelperContainer(engine, HOLDER_NAME)
        self._listed: dict[str, Json] | None = None  # the engine's named volumes
        self._anonymous: dict[str, list[str]] = {}
        self._has_generic_resources = False

    async def run(self, redescribe: Callable[[], None]) -> None:
        """Keep the report up to date until cancelled, and call `redescribe` when it changes."""
        changed, thorough_at, asked_at = asyncio.Event(), -math.inf, -math.inf
        self.records.on_change, labels = changed.set, self._labels()
        while True:
            changed.clear()
            await self._list()
            notice, now = self.records.saved.notice, self._clock.monotonic()
            paths = {*notice.paths, *map(_device_of, (self._listed or {}).values())} - {""}
            urgent: Collection[str] = ()
            if now >= thorough_at + THOROUGH_SECONDS and self._listed is not None:
                thorough_at, urgent = now, paths
                with suppress(*_ENGINE_ERRORS):
                    await self._note_running()
            elif notice.awaited and now >= asked_at + SURVEY_SECONDS:
                asked_at, urgent = now, notice.awaited
            if self._listed is not None:
                self._paths.keep_only(paths)
                await self._paths.survey(paths, urgent)
                await self.records.note_mount_points(dict(self._paths.mount_points))
            # A Docker Engine leader rejects tasks with generic resources when their node's
            # description changes. Such a node leaves changes to the agent's periodic report.
            if labels != (labels := self._labels()) and not self._has_generic_resources:
                redescribe()
            await until(changed, SURVEY_SECONDS if paths else THOROUGH_SECONDS)

    def on_event(self, event: Json) -> None:
        """Report at once that the engine has created or removed a named volume."""
        name = str((event.get("Actor") or {}).get("ID"))
        if event.get("Action") in ("create", "destroy", "remove") and not _ANONYMOUS.fullmatch(
            name
        ):
            self.records.on_change()

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the reports to a description. The last list holds if the engine does not respond.

        The label of local volumes is empty if there are none, and missing if they are unknown.
        """
        self._has_generic_resources = bool(description.resources.generic)
        await self._list()
        description.engine.labels.update(self._labels())

    async def prepare(self, task: api.Task, spec: api.ContainerSpec) -> None:
        """Raise `TaskFailed` unless the engine may mount or create the sources of a task.

        `spec` has its templates expanded. Raises `HTTPError`.
        """
        creating = (mount for mount in spec.mounts if mount.bind_options.createmountpoint)
        paths = {posixpath.normpath(mount.source) for mount in creating}
        paths = {path for path in paths if not HOST_FACILITY.fullmatch(path)}
        paths.update(filter(volumes.is_path, claims_of(task) or ()))  # Podman creates any.
        watched = self.records.saved.notice.paths  # Missing parents are created, too.
        paths |= {above for above in watched if any(p.startswith(f"{above}/") for p in paths)}
        mounted = {
            *devices(task.spec).values(),
            *(posixpath.normpath(m.source) for m in spec.mounts),
        }
        await self._paths.survey(
            paths | (mounted & self._paths.mount_points.keys()),
            paths | self._paths.unmounted,
        )
        for path in sorted(mounted & self._paths.unmounted):
            raise TaskFailed(
                f"{path} was on a file system at {self._paths.mount_points[path]}, which is not "
                f"mounted on this node. Mount it. If it is gone for good, put any file into {path}"
            )
        kinds = {path: self._paths.kinds.get(path) for path in sorted(paths)}
        directories = {path: kind is not PathKind.MISSING for path, kind in kinds.items()}
        if sources := directories | await self._volumes_of(task):
            await self.records.prepare(task, sources)

    @asynccontextmanager
    async def starting(self, task: api.Task, container: Json) -> AsyncIterator[None]:
        """Record the start of a task's inspected container. Raises `TaskFailed` and `HTTPError`."""
        if sources := await self._volumes_of(task):
            await self.records.admit(task, sources)
        yield
        mounts = container.get("Mounts") or ()
        paths = [
            m["Destination"][:100] for m in mounts if _ANONYMOUS.fullmatch(m.get("Name") or "")
        ]
        former = self._anonymous.pop(task.service_id, [])
        if paths:
            newest = [*self._anonymous.items(), (task.service_id, sorted(paths)[:ANONYMOUS_MAX])]
            self._anonymous = dict(newest[-ANONYMOUS_MAX:])
        kinds = self._paths.kinds
        created = [p for p in self.records.saved.created if kinds.get(p) is PathKind.MISSING]
        own = [
            p for p in created if any(m.source.startswith(p) for m in task.spec.container.mounts)
        ]
        await self._paths.survey(own, own)
        if own or sorted(paths) != former:
            self.records.on_change()

    async def note_stop(self, task: api.Task) -> None:
        """Record that a task has had its volumes until now."""
        if names := mounted_volumes(task):
            await self.records.note_use(names)

    def is_needed(self, name: str) -> bool:
        """True if a service that exists is bound to this node's copy of a volume."""
        return name in self.records.needed() and name in self.records.saved.notice.bound

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        """Make the engine regard the volumes that services need as used. Raises `HTTPError`."""
        names = [name for name in self.records.needed() if await self._find(name)]
        async with self._holder.holding(names):
            yield

    async def _volumes_of(self, task: api.Task) -> dict[str, bool]:
        """Return whether each local volume of a task exists, or can be created without a loss."""
        mounts = task.spec.container.mounts
        elsewhere = {m.source for m in mounts if "device" in m.volume_options.driver_config.options}
        found = {name: await self._find(name) for name in mounted_volumes(task)}
        local = (name for name, volume in found.items() if volume is None or self._is_local(volume))
        return {name: found[name] is not None or name in elsewhere for name in local}

    async def _find(self, name: str) -> Json | None:
        try:
            found: Json = await self._calls().get(f"/volumes/{name}")
        except HTTPError as error:
            if error.status != 404:
                raise
            return None
        return found if found["Name"] == name else None  # Podman also accepts a prefix.

    async def _list(self) -> None:
        try:
            async with asyncio.timeout(LIST_TIMEOUT_SECONDS):
                listed = (await self._calls().get("/volumes")).get("Volumes") or []
            self._listed = {v["Name"]: v for v in listed if not _ANONYMOUS.fullmatch(v["Name"])}
        except _ENGINE_ERRORS as error:
            log.debug("the engine's volumes are unknown: %s", error)
        else:
            await self.records.reconcile(self._listed)

    async def _note_running(self) -> None:
        if self._listed:
            await self._holder.remove_leftover()
            running = await self._calls().get("/containers/json") or ()
            await self.records.note_use([m.get("Name") for c in running for m in c["Mounts"] or ()])

    def _is_local(self, volume: Json) -> bool:
        return (
            volumes.is_local(volume.get("Driver") or "", volume.get("Options") or {})
            and not volumes.is_binding_off(volume.get("Labels") or {})
            and self._paths.kinds.get(_device_of(volume)) is not PathKind.SHARED
        )

    def _labels(self) -> dict[str, str]:
        saved, labels = self.records.saved, {}
        if self._listed is not None:
            local = {name for name, volume in self._listed.items() if self._is_local(volume)}
            labels[volumes.LOCAL_VOLUMES_LABEL] = _joined(local)
            if shared := self._listed.keys() - local:
                labels[volumes.SHARED_VOLUMES_LABEL] = _joined(shared)
        paths = {p: kind for p in saved.notice.paths if (kind := self._paths.kinds.get(p))}
        for path in paths.keys() & saved.created:
            paths[path] = _IF_CREATED.get(paths[path], paths[path])
        while labels or saved.copies:
            report = Report(saved.copies, paths, self._anonymous)
            if len(text := msgspec.json.encode(report, order="deterministic")) <= REPORT_BYTES_MAX:
                return labels | {REPORT_LABEL: text.decode()}
            log.warning("this node has too many volumes and host paths to report them all")
            if not paths:  # It then counts as a node without records, but still obeys them.
                break
            paths = {path: paths[path] for path in sorted(paths, key=len)[: len(paths) * 3 // 4]}
        return labels


def _load(file: Path) -> Saved:
    try:
        return msgspec.json.decode(file.read_bytes(), type=Saved)
    except FileNotFoundError:
        return Saved()
    except (OSError, msgspec.DecodeError) as error:
        log.error("the records of volumes in %s are lost: %s", file, error)
        return Saved()


def _device_of(volume: Json) -> str:
    return volumes.bound_device(volume.get("Options") or {})


def _joined(names: Collection[str]) -> str:
    text = ",".join(sorted(names))
    if len(text) <= volumes.REPORT_LENGTH_MAX:
        return text
    return text[: volumes.REPORT_LENGTH_MAX].rpartition(",")[0]
