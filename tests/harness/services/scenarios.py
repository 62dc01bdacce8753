"""Runs orchestration scenarios on a simulated swarm and records the events.

The result has the form that `tests.harness.services.traces` compares with the recording of a stock
manager.
"""

from __future__ import annotations

import asyncio
import copy
import json
from collections.abc import Callable, Mapping
from typing import Any

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.store import Action, Batch, edit
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.network import network_spec
from swarmd.engineapi.convert.service import service_json, service_spec, status_json
from swarmd.engineapi.errors import HTTPError, status_and_message
from tests.harness.services import simswarm
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual

LIMIT_SECONDS = 45.0
API_VERSION = (1, 41)

_TASK = api.TaskState.Name
_NODE = api.NodeStatus.State.Name
_UPDATE = api.UpdateStatus.UpdateState.Name
_ON_THE_WAY = {"ACCEPTED", "PREPARING", "READY", "STARTING"}
_UNDER_WAY = {"UPDATING", "ROLLBACK_STARTED"}
_BASE = {
    "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}, "RestartPolicy": {"Delay": 500_000_000}},
    "Mode": {"Replicated": {"Replicas": 1}},
}


def play(scenario: Mapping[str, Any]) -> dict[str, Any]:
    """Run the whole scenario in virtual time. Returns the recorded run."""
    return run_virtual(_play(scenario))


async def _play(scenario: Mapping[str, Any]) -> dict[str, Any]:
    async with simswarm.running(Behaviour(scenario.get("behave", ())), twice=True) as swarm:
        run = _Run(scenario, swarm)
        await run.begin()
        for step in scenario["steps"]:
            await run.step(step)
        return run.result()


class _Log:
    """Records the changes of the store, with names instead of ids."""

    def __init__(self, swarm: SimSwarm) -> None:
        self._swarm = swarm
        self.begun = self.last = 0.0
        self.phase = 0
        self.events: list[dict[str, Any]] = []
        self.names: dict[str, str] = {}
        self._attempts: dict[str, int] = {}
        swarm.store.subscribe(self._take)

    def restart(self) -> None:
        """Forget all events so far, because the scenario begins now."""
        self.events.clear()
        self.begun = self.last = asyncio.get_running_loop().time()

    def _add(self, subject: str, track: str, text: str) -> None:
        self.last = asyncio.get_running_loop().time()
        at = round(self.last - self.begun, 3)
        entry = {"phase": self.phase, "at": at, "subject": subject, "track": track, "text": text}
        self.events.append(entry)

    def _take(self, batch: Batch) -> None:
        for event in batch.events:
            gone = event.action is Action.DELETE
            old, new = event.old, event.object
            if isinstance(new, api.Task) and new.service_id:
                self._task(old if isinstance(old, api.Task) else None, new, gone)
            elif isinstance(new, api.Service):
                self._service(old if isinstance(old, api.Service) else None, new, gone)
            elif isinstance(new, api.Node):
                self._node(old if isinstance(old, api.Node) else None, new, gone)

    def _task(self, old: api.Task | None, new: api.Task, gone: bool) -> None:
        if old is None:
            service = self._swarm.store.view().get(api.Service, new.service_id)
            mode = service.spec.WhichOneof("mode") if service is not None else ""
            slot = new.node_id if mode in ("global", "global_job") else new.slot
            place = f"{new.service_annotations.name}.{slot}"
            self._attempts[place] = self._attempts.get(place, 0) + 1
            self.names[new.id] = f"{place}#{self._attempts[place]}"
        name = self.names.get(new.id, "?")
        if gone:
            self._add(name, "end", "deleted")
            return
        if old is None or old.desired_state != new.desired_state:
            self._add(name, "desired", f"desired {_TASK(new.desired_state)}")
        now, before = new.status, old.status if old else api.TaskStatus()
        state = _TASK(now.state)
        told = (now.state, now.message, now.err)
        same = old is not None and told == (before.state, before.message, before.err)
        if not same and state not in _ON_THE_WAY:
            placed = new.node_id and not (old and old.node_id)
            where = f" on {new.node_id}" if placed else ""
            err = f" err '{now.err}'" if now.err else ""
            self._add(name, "status", f"{state}{where} '{now.message}'{err}")

    def _service(self, old: api.Service | None, new: api.Service, gone: bool) -> None:
        name = self.names[new.id] = new.spec.annotations.name
        if gone:
            self._add(name, "service", "removed")
            return
        before, now = (old.update_status if old else None), new.update_status
        if now.ByteSize():
            if not before or (before.state, before.message) != (now.state, now.message):
                self._add(name, "service", f"update {_UPDATE(now.state)} '{now.message}'")
        elif before and before.ByteSize():
            self._add(name, "service", "update status cleared")
        shown = _endpoint(new)
        if shown != (_endpoint(old) if old else ""):
            self._add(name, "endpoint", shown or "endpoint none")

    def _node(self, old: api.Node | None, new: api.Node, gone: bool) -> None:
        name = self.names.get(new.id, new.id)
        before, now = old.status if old else None, new.status
        if gone:
            self._add(f"node {name}", "node", "removed")
        elif before is None or (before.state, before.message) != (now.state, now.message):
            said = f" '{now.message}'" if now.message else ""
            self._add(f"node {name}", "node", _NODE(now.state) + said)


def _endpoint(service: api.Service) -> str:
    """Return a service's published ports and its number of virtual IPs as text."""
    ports = [
        f"{'host ' if port.publish_mode else ''}"
        f"{port.published_port if port.published_port < 30000 else 'picked'}->{port.target_port}"
        for port in service.endpoint.ports
    ]
    vips = len(service.endpoint.virtual_ips)
    return f"endpoint vips={vips} ports={','.join(sorted(ports))}" if vips or ports else ""


class _Run:
    """One run of a scenario on a simulated swarm."""

    def __init__(self, scenario: Mapping[str, Any], swarm: SimSwarm) -> None:
        self._scenario = scenario
        self._swarm = swarm
        self._control: Any = swarm.control
        self._log = _Log(swarm)
        self._steps: list[dict[str, Any]] = []

    async def begin(self) -> None:
        """Add the two drained managers, then the nodes that exist from the start."""
        await self._apply_cluster()
        for number in (1, 2):
            node = api.Node(id=f"manager{number}", role=api.NodeRole.MANAGER)
            node.spec.availability = api.NodeSpec.Availability.DRAIN
            self._log.names[node.id] = "-manager"
            await self._swarm.add_node(node, "manager")
        for name, about in self._scenario["nodes"].items():
            if not about.get("late"):
                await self._join(name)
        await asyncio.sleep(0.3)
        self._log.restart()

    async def _apply_cluster(self) -> None:
        wanted = self._scenario.get("cluster", {}).get("Orchestration", {})
        if "TaskHistoryRetentionLimit" in wanted:

            def change(tx: Any) -> None:
                draft = edit(tx.cluster())
                limit = wanted["TaskHistoryRetentionLimit"]
                draft.spec.orchestration.task_history_retention_limit = limit
                tx.update(draft)

            await self._swarm.committer.update(change)

    async def _join(self, name: str) -> None:
        about = self._scenario["nodes"][name]
        node = api.Node(id=f"id-{name}", role=api.NodeRole.WORKER)
        node.spec.annotations.labels.update(about.get("labels", {}))
        availability = about.get("availability", "active").upper()
        node.spec.availability = getattr(api.NodeSpec.Availability, availability)
        _describe(node.description, name, about)
        self._log.names[node.id] = name
        await self._swarm.add_node(node, name)

    async def step(self, step: Mapping[str, Any]) -> None:
        """Carry out one step. Records the swarm's response, and which tasks run afterwards."""
        self._log.phase = len(self._steps)
        loop = asyncio.get_running_loop()
        begun, said = loop.time(), "ok"
        try:
            await self._act(step)
        except (HTTPError, SwarmError) as error:
            status, message = status_and_message(error)
            said = f"{status} {message}"
        quiet = await self._settle(step)
        done: dict[str, Any] = {"begun": begun - self._log.begun, "answer": said, "quiet": quiet}
        done["running"] = self._running()
        if "for" not in step and "until" not in step:
            done["counts"] = await self._counts()
        self._steps.append(done)

    async def _act(self, step: Mapping[str, Any]) -> None:
        verb = next(iter(step))
        act: Callable[..., Any] = getattr(self, f"_do_{verb}")
        await act(step[verb], step)

    async def _do_wait(self, _: Any, step: Mapping[str, Any]) -> None:
        """Change nothing: `step` waits after every action, as long as the step says."""

    async def _do_create(self, name: str, step: Mapping[str, Any]) -> None:
        spec = copy.deepcopy(_BASE) | {"Name": name}
        _put(spec, self._resolved(step.get("set", {})))
        wanted = await self._spec(spec)
        await self._control.create_service(api.CreateServiceRequest(spec=wanted), None)

    async def _spec(self, spec: dict[str, Any]) -> api.ServiceSpec:
        wanted = service_spec(Fields(spec, "ServiceSpec"), API_VERSION, "unnamed")
        for item in wanted.task.networks:
            network = self._swarm.store.view().named(api.Network, item.target)
            item.target = network.id if network is not None else item.target
        return wanted

    async def _do_update(self, name: str, step: Mapping[str, Any], rollback: bool = False) -> None:
        service = self._service(name)
        spec = copy.deepcopy(service_json(service)["Spec"])
        _put(spec, self._resolved(step.get("set", {})))
        request = api.UpdateServiceRequest(service_id=service.id, spec=await self._spec(spec))
        request.service_version.index = service.meta.version.index
        if rollback:
            request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
        await self._control.update_service(request, None)

    async def _do_rollback(self, name: str, step: Mapping[str, Any]) -> None:
        await self._do_update(name, step, rollback=True)

    async def _do_remove(self, name: str, step: Mapping[str, Any]) -> None:
        request = api.RemoveServiceRequest(service_id=self._service(name).id)
        await self._control.remove_service(request, None)

    async def _do_node(self, name: str, step: Mapping[str, Any]) -> None:
        def change(tx: Any) -> None:
            draft = edit(tx.get(api.Node, f"id-{name}"))
            if "labels" in step:
                draft.spec.annotations.labels.clear()
                draft.spec.annotations.labels.update(step["labels"])
            if "availability" in step:
                wanted = getattr(api.NodeSpec.Availability, step["availability"].upper())
                draft.spec.availability = wanted
            tx.update(draft)

        await self._swarm.committer.update(change)

    async def _do_join(self, name: str, step: Mapping[str, Any]) -> None:
        await self._join(name)

    async def _do_kill(self, name: str, step: Mapping[str, Any]) -> None:
        worker = self._swarm.workers[f"id-{name}"]
        lost = self._swarm.lose(worker, with_tasks=step.get("tasks", False))
        self._swarm.tasks.spawn(lost, f"lose-{name}")

    async def _do_return(self, name: str, step: Mapping[str, Any]) -> None:
        await self._swarm.connect(self._swarm.workers[f"id-{name}"])

    async def _do_remove_node(self, name: str, step: Mapping[str, Any]) -> None:
        request = api.RemoveNodeRequest(node_id=f"id-{name}", force=step.get("force", False))
        await self._control.remove_node(request, None)

    async def _do_network(self, name: str, step: Mapping[str, Any]) -> None:
        body: dict[str, Any] = {"Name": name, "Driver": "overlay"}
        _put(body, step.get("set", {}))
        spec = network_spec(Fields(body, "NetworkCreateRequest"))
        reply = await self._control.create_network(api.CreateNetworkRequest(spec=spec), None)
        self._log.names[reply.network.id] = name

    async def _do_secret(self, name: str, step: Mapping[str, Any]) -> None:
        spec = api.SecretSpec(annotations=api.Annotations(name=name), data=b"x")
        await self._control.create_secret(api.CreateSecretRequest(spec=spec), None)

    async def _do_config(self, name: str, step: Mapping[str, Any]) -> None:
        spec = api.ConfigSpec(annotations=api.Annotations(name=name), data=b"x")
        await self._control.create_config(api.CreateConfigRequest(spec=spec), None)

    async def _do_delete(self, path: str, step: Mapping[str, Any]) -> None:
        kind, name = path.split("/")
        kinds = {"networks": api.Network, "secrets": api.Secret, "configs": api.Config}
        found: Any = self._swarm.store.view().named(kinds[kind], name)
        noun = kind.removesuffix("s")
        request = getattr(api, f"Remove{noun.capitalize()}Request")(**{f"{noun}_id": found.id})
        await getattr(self._control, f"remove_{noun}")(request, None)

    def _service(self, name: str) -> api.Service:
        found = self._swarm.store.view().named(api.Service, name)
        if found is None:
            raise HTTPError(404, f"service {name} not found")
        return found

    def _resolved(self, value: Any) -> Any:
        """Replace {"secret": name} and {"config": name} by references for a service spec."""
        if isinstance(value, list):
            return [self._resolved(item) for item in value]
        if not isinstance(value, dict):
            return value
        for kind, stored in (("secret", api.Secret), ("config", api.Config)):
            if value.keys() == {kind}:
                found = self._swarm.store.view().named(stored, value[kind])
                assert found is not None
                file = {"Name": value[kind], "UID": "0", "GID": "0", "Mode": 292}
                named = {f"{kind.title()}ID": found.id, f"{kind.title()}Name": value[kind]}
                return {"File": file} | named
        return {key: self._resolved(item) for key, item in value.items()}

    async def _settle(self, step: Mapping[str, Any]) -> bool:
        """Wait as long as the step says. Returns False if the swarm is still changing then."""
        loop = asyncio.get_running_loop()
        begun = loop.time()
        if "for" in step:
            await asyncio.sleep(step["for"])
            return True
        quiet = step.get("quiet", self._scenario.get("quiet", 1.5))
        wanted, count = step.get("until"), len(self._log.events)
        while loop.time() - begun < step.get("limit", LIMIT_SECONDS):
            await asyncio.sleep(0.02)
            if wanted:
                named = self._named(self._log.events[count:])
                if any(wanted in f"{event['subject']} {event['text']}" for event in named):
                    return True
            elif loop.time() - max(begun, self._log.last) > quiet and not self._is_busy():
                return True
        return False

    def _is_busy(self) -> bool:
        services = self._swarm.store.view().all(api.Service)
        return any(_UPDATE(each.update_status.state) in _UNDER_WAY for each in services)

    def _running(self) -> dict[str, dict[str, str]]:
        """Return the node of each running task: service -> slot (or node, if global) -> node."""
        found: dict[str, dict[str, str]] = {}
        for task in self._swarm.store.view().all(api.Task):
            wanted = task.desired_state <= api.TaskState.COMPLETE
            if task.service_id and wanted and task.status.state == api.TaskState.RUNNING:
                service, place = self._log.names[task.id].split("#")[0].split(".", 1)
                found.setdefault(service, {})[place] = task.node_id
        return {name: dict(sorted(found[name].items())) for name in sorted(found)}

    async def _counts(self) -> dict[str, Any]:
        services = self._swarm.store.view().all(api.Service)
        ids = [service.id for service in services]
        request = api.ListServiceStatusesRequest(services=ids)
        reply = await self._control.list_service_statuses(request, None)
        names = {service.id: service.spec.annotations.name for service in services}
        return {names[each.service_id]: status_json(each) for each in reply.statuses}

    def _named(self, value: Any) -> Any:
        """Return `value` with names instead of ids."""
        text = json.dumps(value)
        for id, name in [*self._log.names.items()] * 2:  # twice: global tasks' names hold a node id
            text = text.replace(id, name)
        return json.loads(text)

    def result(self) -> dict[str, Any]:
        """Return the recorded run."""
        events = [e for e in self._named(self._log.events) if e["subject"] != "node -manager"]
        return {"steps": self._named(self._steps), "events": events}


def _describe(description: api.NodeDescription, name: str, about: Mapping[str, Any]) -> None:
    description.hostname = name
    description.platform.architecture = about.get("arch", "x86_64")
    description.platform.os = about.get("os", "linux")
    description.resources.nano_cpus = int(about.get("cpus", 8) * 10**9)
    description.resources.memory_bytes = about.get("memory_mb", 8192) << 20
    for kind, value in about.get("generic", {}).items():
        counted = api.DiscreteGenericResource(kind=kind, value=value)
        description.resources.generic.add(discrete_resource_spec=counted)
    description.engine.engine_version = "20.10.24"
    description.engine.labels.update(about.get("engine_labels", {}))
    for kind, plugin in (("Log", "json-file"), ("Network", "bridge"), ("Network", "overlay")):
        description.engine.plugins.add(type=kind, name=plugin)


def _put(spec: dict[str, Any], changes: Mapping[str, Any]) -> None:
    """Set values at dotted paths in a spec. Null removes a value."""
    for path, value in changes.items():
        *way, last = path.split(".")
        at = spec
        for part in way:
            if not isinstance(at.get(part), dict):
                at[part] = {}
            at = at[part]
        if value is None:
            at.pop(last, None)
        else:
            at[last] = copy.deepcopy(value)
