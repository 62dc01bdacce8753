"""The executor that uses the container engine on this host through its unix socket."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import ExitStack, aclosing, suppress
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import TypeVar

from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import uninterrupted
from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError, Unavailable
from swarmd.cluster.access.principal import Role
from swarmd.cluster.model.names import task_name
from swarmd.cluster.model.templating import ExpandError, expand_container
from swarmd.transport.http.jsonclient import segment
from swarmd.worker.engine.base import (
    NO_EXECUTOR,
    ApiSocket,
    Container,
    Payloads,
    Phase,
    Process,
    Publish,
    TaskFailed,
)
from swarmd.worker.engine.client import (
    ContainerNotFound,
    EngineConflict,
    EngineConnector,
    translated,
)
from swarmd.worker.engine.container import NODE_LABEL, Json, create_request, task_of, unsupported
from swarmd.worker.engine.ownership import ContainerRecord, Records, task_by_name
from swarmd.worker.engine.usage import Sample, container_sample
from swarmd.worker.executor.apisocket import check_api_socket, mount_api_socket
from swarmd.worker.executor.fields import discarded, ineffective
from swarmd.worker.executor.logs import LogReader, query_of
from swarmd.worker.executor.memory import MemoryFiles
from swarmd.worker.executor.payloads import files_of, with_host_owners
from swarmd.worker.executor.privileges import add_privileges, check_profile, granted
from swarmd.worker.executor.process import EngineProcess
from swarmd.worker.executor.pull import pull_image
from swarmd.worker.executor.status import container_of, finished_at, stopped_from_outside
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.tasknetworks import TaskNetworks
from swarmd.worker.volumes.localdata import LocalData
from swarmd.worker.volumes.volumedata import VolumeData
from swarmd.worker.volumes.volumes import create_volumes

T = TypeVar("T")
# Maximum seconds to wait for the engine to stop a container. After that, the request is repeated.
STOP_SECONDS_MAX = 3600.0
# The engine finishes creating a container even if its client has disconnected. So a cancelled
# preparation waits this long for the container. The next sweep finds one that appears later.
CREATE_GRACE_SECONDS = 10.0
# How many past events a Docker Engine keeps.
EVENTS_KEPT = 256
_ACTIVE_STATES = ("running", "paused", "stopping")  # Only Podman has the last one.
# Docker Engine sends these for each `docker exec` and each health check. They change no container:
# a new health status has its own event.
_EXEC_ACTIONS = ("exec_create", "exec_start", "exec_die")


class EngineExecutor:
    """Runs tasks as containers of a Docker Engine, or of another engine with the same API."""

    def __init__(
        self,
        engine: EngineConnector,
        node: Callable[[], api.NodeDescription],
        files: MemoryFiles,
        records: Path,
        clock: Clock,
        *,
        networks: TaskNetworks | None = None,
        api_sockets: Mapping[Role, ApiSocket] | None = None,
        allowed_privileges: Collection[str] = (),
    ) -> None:
        """`node` describes this host: specs may contain templates such as `{{.Node.Hostname}}`.

        `records` is the directory in which the executor records what it has created. Without
        `networks`, tasks cannot use overlay networks. Without `api_sockets`, tasks that mount the
        API socket get the engine's own socket.
        """
        self._engine = engine
        self._calls = engine.calls
        self._node = node
        self._files = files
        self._records = Records(records)
        self._clock = clock
        self._networks = networks or TaskNetworks(
            engine, Endpoints.without_service(), records.parent
        )
        self._api_sockets = api_sockets or {}
        self.local_data = LocalData(engine, records.with_name("copies.json"), clock)
        self._volumes = VolumeData(
            engine,
            self.local_data.records,
            records.with_name("unfinished-volumes"),
            files.beside("pipes"),
        )
        self._allowed_privileges = allowed_privileges
        # When the events were last asked for again, as after a restart of the engine; at first 0.
        self._followed_at: float | None = None
        self._templates = asyncio.Lock()

    async def follow(self, changed: Callable[[str], None]) -> None:
        """Call `changed` with a task's id when its container changes, and first with "" for all.

        Returns when the engine's event stream ends.
        """
        with translated(), ExitStack() as on_exit:
            # The stream ends when the engine goes away, and it may come back as another version.
            self._engine.forget_dialect()
            on_exit.callback(self._engine.forget_dialect)
            calls = self._calls()
            # No label filter: Podman sends no events for a label without a value.
            filters = {"type": ["container", "network", "volume"]}
            # Request events from now on, so that none is lost before the engine reads the request.
            target = calls.target("/events", filters=filters, since=int(self._clock.now()))
            self._followed_at = self._clock.now() if self._followed_at is not None else 0.0
            self._networks.endpoints.on_change = changed
            changed("")
            async with aclosing(calls.lines("GET", target)) as events:
                async for event in events:
                    if str(event.get("Action")).partition(":")[0] in _EXEC_ACTIONS:
                        continue
                    if event.get("Type") == "volume":
                        self.local_data.on_event(event)
                        continue
                    self._networks.on_event(event)
                    if id := task_of((event.get("Actor") or {}).get("Attributes") or {}):
                        changed(id)

    async def check(self, task: api.Task) -> None:
        """Refuse tasks that need Docker Engine's own swarm mode, and tasks whose templates fail.

        While no engine responds, refuse every task, so that managers run it on another node. Raises
        `TaskFailed` with the reason.
        """
        if self._engine.find() is None:
            raise TaskFailed(NO_EXECUTOR)
        if task.spec.HasField("attachment"):
            self._networks.attachments.inspect(task)
            return
        check_profile(task)
        granted(task, self._allowed_privileges)
        try:
            with translated():
                dialect = await self._engine.dialect()
        except Unavailable as error:
            raise TaskFailed(f"{NO_EXECUTOR}: {error.message}") from error
        if why := unsupported(task) or ineffective(task, dialect.api_version):
            raise TaskFailed(why)
        await self._spec(task)

    async def inspect(self, task: api.Task) -> Container | None:
        """Return the state of the task's container; None without one."""
        if task.spec.HasField("attachment"):
            return self._networks.attachments.inspect(task)
        if task.status.state > api.TaskState.RUNNING:  # also while the engine does not respond
            await self._networks.endpoints.withdraw(task.id)
        info = await self._container(task)
        with translated():
            seen = None if info is None else container_of(info)
            states = api.TaskState
            wanted = task.status.state <= states.RUNNING and task.desired_state < states.SHUTDOWN
            if info is not None and seen is not None:
                if seen.phase is not Phase.ENDED:
                    check_api_socket(self._api_sockets, task, info)
                elif wanted and not seen.exit_code:
                    seen = replace(seen, stopped=await self._was_stopped(info))
                self._networks.verify(task, info)
            seen = await self._networks.observe(task, partial(self._spec, task), seen, info)
            if info is not None and wanted:
                await self._networks.redirect(task, info)
            return seen

    async def prepare(self, task: api.Task, payloads: Payloads) -> None:
        """Pull the image, write secrets and configs to memory, create volumes and the container.

        Raises `TaskFailed` if a step fails.
        """
        spec = await self._spec(task)
        files = []
        if spec.secrets or spec.configs:
            files = await self._expand(
                partial(files_of, self._node(), deepcopy(task), spec, payloads)
            )
            with translated():
                files = with_host_owners(files, await self._calls().get("/info"))
        with translated():
            calls, dialect = self._calls(), await self._engine.dialect()
        failure = await pull_image(calls, dialect, spec)
        self._records.put(task.id, ContainerRecord(task_name(task)))
        try:
            pairs = self._files.write(task.id, files)
        except OSError as error:
            raise TaskFailed(f"secrets and configs cannot be written: {error.strerror}") from error
        mounts = [
            {"Type": "bind", "Source": source, "Target": target, "ReadOnly": True}
            for source, target in pairs
        ]
        body = create_request(task, spec, mounts)
        add_privileges(body["HostConfig"], granted(task, self._allowed_privileges))
        mount_api_socket(self._api_sockets, task, body["HostConfig"]["Mounts"])
        try:
            with translated():
                body = await dialect.adapt_create_request(calls, spec, body)
                await self._volumes.refuse_unfinished(spec)
                await self.local_data.prepare(task, spec)
                await create_volumes(calls, spec)
                async with self._networks.prepared(task, spec) as endpoints:
                    body = await self._networks.create_request(task, body, endpoints)
                    await uninterrupted(self._create(task, body), CREATE_GRACE_SECONDS)
        except EngineConflict:
            if await self._container(task) is None:
                raise  # the name belongs to another container
        except ContainerNotFound as error:
            if failure and "no such image" in error.message.lower():
                raise TaskFailed(f"{error.message}: {failure}") from None
            raise

    async def start(self, task: api.Task) -> None:
        """Start the container.

        Raises `TaskFailed` if its image would give it additional access to the host.
        """
        if info := await self._container(task):
            with translated("starting container failed: "):
                dialect = await self._engine.dialect()
                await dialect.check_image(self._calls(), info)
                spec = await self._spec(task)
                await self._volumes.refuse_unfinished(spec)
                start = partial(self._calls().post, f"{_path(info)}/start")
                async with self.local_data.starting(task, info):
                    await self._networks.start(task, spec, info, start)

    async def stop(self, task: api.Task) -> None:
        """Send the stop signal, and SIGKILL after the grace period.

        The container's settings contain both. The task's stop delay comes first.
        """
        await self._networks.drain(task)
        if info := await self._container(task):
            await self._stop(info)
            await self.local_data.note_stop(task)

    def erase_secrets(self, task_id: str) -> None:
        """Erase the secrets and configs of a task that has ended. This needs no engine."""
        if self._records.get(task_id) is not None:
            self._files.erase(task_id)

    async def remove(self, task_id: str) -> None:
        """Stop and remove the task's container, its anonymous volumes, and the task's files.

        Only what this executor has a record of is touched. Networks that were created for tasks
        go with their last container.
        """
        self._networks.forget(task_id)
        record = self._records.get(task_id)
        if record is None:
            with translated():
                await self._networks.release(task_id)
            return
        try:
            await self._networks.endpoints.drain(task_id)
            # Avoid inspecting a known id: an image can make that response too large to read.
            known = {"Id": record.container_id} if record.container_id else None
            if info := known or await self._container_named(task_id, record.name):
                await self._stop(info)
                with translated(gone_is_fine=True):
                    await self._calls().delete(_path(info), v=1, force=1)
        except SwarmError:
            self._files.remove(task_id)  # even if the engine is unavailable
            raise
        self._files.remove(task_id)
        with translated():
            await self._networks.endpoints.delete(task_id)
            await self._networks.engine_networks.remove_unused()
        self._records.delete(task_id)

    async def tasks(self, node_id: str) -> list[str]:
        """Return the ids of the tasks for which something was made here.

        Containers that are named after a task of node `node_id` are adopted first, if the engine
        lists them. The secrets of recorded tasks do not wait for that.
        """
        with suppress(SwarmError), translated():
            for listed in await self._list(f"{NODE_LABEL}={node_id}"):
                task_id = task_by_name(listed)
                if task_id and self._records.get(task_id) is None:
                    self._records.put(task_id, ContainerRecord(listed["Names"][0], listed["Id"]))
            await self._volumes.remove_leftovers()
        with suppress(SwarmError), translated():
            await self._networks.attachments.sweep()
        return sorted({*self._records.all(), *self._networks.endpoints.task_ids()})

    async def tasks_using(self, volume: str) -> list[str]:
        """Return the ids of the tasks whose containers have processes, and mount `volume`."""
        listed = await self._list(volume, by="volume")
        active = (
            c for c in listed if c.get("State") in _ACTIVE_STATES and self._records.is_task(c)
        )
        ids = (task_of(container["Labels"]) for container in active)
        return [task_id for task_id in ids if self._records.get(task_id) is not None]

    async def abandon(self, node_id: str) -> None:
        """Note on disk that all tasks are to be removed. This needs no engine."""
        await self.tasks(node_id)  # records those that are known by their names only
        for task_id, record in self._records.all().items():
            self._records.put(task_id, replace(record, abandoned=True))

    def abandoned(self) -> list[str]:
        """Return the ids of the tasks that `abandon` has noted, and that are not removed yet."""
        return [task_id for task_id, record in self._records.all().items() if record.abandoned]

    async def logs(
        self, task: api.Task, options: api.LogSubscriptionOptions
    ) -> AsyncIterator[api.PublishLogsMessage]:
        """Read the container's log with the given options."""
        info = await self._container(task)
        with translated():
            if info is None or container_of(info).phase is Phase.CREATED:
                return
        context = api.LogContext(service_id=task.service_id, node_id=task.node_id, task_id=task.id)
        terminal = bool((info.get("Config") or {}).get("Tty"))
        with translated():
            calls, dialect = self._calls(), await self._engine.dialect()
            reader = LogReader(context, terminal=terminal, details=dialect.has_log_details)
            target = calls.target(f"{_path(info)}/logs", **query_of(options))
            async with aclosing(calls.pieces("GET", target)) as pieces:
                async for piece in pieces:
                    for batch in reader.feed(piece):
                        yield batch
        for batch in reader.rest():
            yield batch

    async def exec(self, task: api.Task, spec: api.ExecSpec) -> Process:
        """Return a command for the task's running container, not started yet.

        Raises `TaskFailed` if the container does not run.
        """
        info = await self._container(task) if task.spec.HasField("container") else None
        with translated():
            if info is None or container_of(info).phase is not Phase.RUNNING:
                raise TaskFailed(f"the container of task {task.id} is not running")
        return EngineProcess(self._calls(), info, spec)

    async def operate_on_volume(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        """Do what the leader asks with a local volume. See `VolumeData.operate`."""
        await self._volumes.operate(operation, data, publish)

    async def sample(self, task: api.Task) -> Sample | None:
        """Return the counters of the task's container; None unless it runs."""
        record = self._records.get(task.id)
        if record is None or not record.container_id:
            return None
        with translated():
            path = f"/containers/{segment(record.container_id)}/stats"
            return container_sample(await self._calls().get(path, stream=False, **{"one-shot": 1}))

    # Parts

    async def _create(self, task: api.Task, body: Json) -> None:
        with translated():
            made = await self._calls().post("/containers/create", body, name=task_name(task))
            self._records.put(task.id, ContainerRecord(task_name(task), made["Id"]))
            if warnings := made.get("Warnings"):
                info = await self._calls().get(f"{_path(made)}/json")
                if why := discarded(body["HostConfig"], info["HostConfig"], warnings):
                    raise TaskFailed(why)

    async def _was_stopped(self, info: Json) -> bool:
        """True if a container did not end by itself: a user, its engine or its host stopped it.

        An engine keeps its last events in memory. If those of the container are gone, the engine
        has restarted, unless they had to make room for newer ones.
        """
        finished = finished_at(info)
        if finished is None:
            return False
        if finished < self._clock.now() - time.clock_gettime(time.CLOCK_BOOTTIME):
            return True
        events = await self._past_events({"container": [info["Id"]]})
        if any(event["Action"] in ("start", "die") for event in events):
            return stopped_from_outside(info, events)
        dialect = await self._engine.dialect()
        if await dialect.containers_outlast_restart(self._calls()):
            return False
        return finished < (self._followed_at or 0) or len(await self._past_events({})) < EVENTS_KEPT

    async def _past_events(self, filters: Json) -> list[Json]:
        calls = self._calls()
        target = calls.target("/events", filters=filters, since=1, until=f"{self._clock.now():.9f}")
        async with aclosing(calls.lines("GET", target)) as events:
            return [event async for event in events]

    async def _stop(self, container: Json) -> None:
        with translated(gone_is_fine=True):
            client, path = self._calls().client, _path(container)
            head, data = await client.call("POST", f"{path}/stop", reply_seconds=STOP_SECONDS_MAX)
            client.decode(head, data)

    async def _spec(self, task: api.Task) -> api.ContainerSpec:
        if b"{{" not in task.spec.container.SerializeToString():
            return task.spec.container
        copy = deepcopy(task)  # the agent may change the task while the thread reads it
        return await self._expand(
            partial(expand_container, self._node(), copy, copy.spec.container)
        )

    async def _expand(self, work: Callable[[], T]) -> T:
        """Expand templates in a thread, one task at a time, so that costly ones block nothing."""
        try:
            async with self._templates:
                return await asyncio.to_thread(work)
        except ExpandError as error:
            raise TaskFailed(str(error)) from None

    async def _container(self, task: api.Task) -> Json | None:
        """Return the task's container, also after `docker rename`."""
        record = self._records.get(task.id)
        known = (record and record.container_id) or task.status.container.container_id
        info = await self._container_named(task.id, known or task_name(task))
        if info is not None and not (record and record.container_id):
            with translated():
                self._records.put(task.id, ContainerRecord(task_name(task), info["Id"]))
        return info

    async def _container_named(self, task_id: str, name_or_id: str) -> Json | None:
        try:
            with translated():
                info: Json = await self._calls().get(f"/containers/{segment(name_or_id)}/json")
                found = task_of((info.get("Config") or {}).get("Labels") or {})
        except ContainerNotFound:
            return None
        return info if found == task_id else None

    async def _list(self, value: str, by: str = "label") -> list[Json]:
        with translated():
            found = await self._calls().get("/containers/json", all=True, filters={by: [value]})
            return [listed for listed in found or [] if isinstance(listed, dict)]


def _path(container: Json) -> str:
    return f"/containers/{segment(container['Id'])}"
