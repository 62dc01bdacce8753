"""A cluster made from the recorded exchanges of one docker command."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from typing import Any

from swarmd import api
from swarmd.cluster.ca.unlock import parse_unlock_key
from swarmd.cluster.model.defaults import ingress_network
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_KEYS
from swarmd.cluster.store import edit
from swarmd.engineapi import LocalState
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.secret import config_spec, secret_spec
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.caserver import CA, CAServer
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import ControlHarness, FakeMember, a_cluster, a_node
from tests.unit.engineapi.test_convert import cluster_of, network_of, node_of, with_meta
from tests.unit.engineapi.test_services import log_messages_of, service_of, task_of


def secret_of(body: Any) -> api.Secret:
    secret: api.Secret = with_meta(api.Secret(), body)
    secret.spec.CopyFrom(secret_spec(Fields(body["Spec"], "SecretSpec")))
    return secret


def config_of(body: Any) -> api.Config:
    config: api.Config = with_meta(api.Config(), body)
    config.spec.CopyFrom(config_spec(Fields(body["Spec"], "ConfigSpec")))
    return config


BUILDERS = {
    "networks": network_of,
    "nodes": node_of,
    "secrets": secret_of,
    "configs": config_of,
    "services": service_of,
    "tasks": task_of,
}


KINDS = {
    "nodes": api.Node,
    "services": api.Service,
    "secrets": api.Secret,
    "configs": api.Config,
}


def state_of(swarm: Any) -> LocalState:
    """Return the state of a node that shows this Swarm section in /info."""
    control = swarm["ControlAvailable"]
    return LocalState(
        state=swarm["LocalNodeState"],
        node_id=swarm["NodeID"],
        node_addr=swarm["NodeAddr"],
        is_manager=control,
        control_available=control,
        remotes=tuple(Remote(one["NodeID"], one["Addr"]) for one in swarm["RemoteManagers"] or ()),
    )


class RecordedLogs:
    """Sends the log lines of a recorded response."""

    SERVICE = "docker.swarmkit.v1.Logs"

    def __init__(self, exchanges: list[Any]) -> None:
        self._exchanges = exchanges

    async def subscribe_logs(
        self, request: api.SubscribeLogsRequest, peer: Peer
    ) -> AsyncIterator[api.SubscribeLogsMessage]:
        """Yield one message for each line."""
        for exchange in self._exchanges:
            if "/logs?" in exchange["request"]["path"]:
                data = bytes.fromhex(exchange["response"]["body"]["_hex"])
                for _, message in log_messages_of(data):
                    yield api.SubscribeLogsMessage(messages=[message])


class Replay:
    """One command, on a cluster with the objects that the recorded responses show."""

    def __init__(self, exchanges: list[Any]) -> None:
        self.harness = ControlHarness()
        self.exchanges = exchanges
        self.ids: dict[str, str] = {}  # of objects made by the command: recorded -> now
        self._start_cluster()
        self.harness.add(ingress_network("i" * 25))
        self.made = {
            exchange["response"]["body"].get("ID") or exchange["response"]["body"]["Id"]
            for exchange in exchanges
            if exchange["response"]["status"] == 201
        }
        for kind, body in self._shown():
            id = body.get("ID") or body["Id"]
            if id not in self.made and self.harness.get(type(BUILDERS[kind](body)), id) is None:
                self.harness.add(self._with_data(BUILDERS[kind](body)))
        self._add_what_is_used()

    def _start_cluster(self) -> None:
        """Store a cluster with the recorded settings and a root CA of its own."""
        draft = edit(a_cluster(self.harness))
        shown = {e["request"]["path"]: e["response"].get("body") for e in self.exchanges}
        if key := shown.get("/v1.41/swarm/unlockkey"):
            draft.spec.encryption_config.auto_lock_managers = True
            secret = parse_unlock_key(key["UnlockKey"])
            draft.unlock_keys.add(subsystem=MANAGER_KEYS, key=secret)
        info = shown.get("/v1.41/info", {"Swarm": {}})
        if cluster := shown.get("/v1.41/swarm", info["Swarm"].get("Cluster")):
            self._set_cluster(draft, cluster)
        if not draft.spec.encryption_config.auto_lock_managers:
            draft.ClearField("unlock_keys")
        self.harness.committer.write(lambda tx: tx.update(draft))

    def _set_cluster(self, draft: api.Cluster, body: Any) -> None:
        shown = cluster_of(body)
        self.ids[shown.id] = draft.id
        for name in ("id", "root_ca", "meta"):
            shown.ClearField(name)
        for name in ("spec", "defaultAddressPool"):
            draft.ClearField(name)
        draft.MergeFrom(shown)
        if body["RootRotationInProgress"]:
            # A rotation had ended before. The settings of the command do not count it, which starts
            # another one.
            draft.root_ca.last_forced_rotation = 1

    def services(self) -> list[object]:
        """Return the services of the manager that the commands talk to."""
        harness = self.harness
        audit = AuditLog(None, harness.store)
        ca = CA(CAServer(harness.store, harness.committer, "cluster1", audit))
        return [harness.control, ca, RecordedLogs(self.exchanges)]

    def note_made(self, recorded: str, id: str) -> None:
        """Note the id of an object that the command made. Gives its tasks to a service."""
        self.ids[recorded] = id
        for task in self.harness.store.view().all(api.Task):
            if task.service_id == recorded:
                draft = edit(task)
                draft.service_id = id
                self.harness.committer.write(lambda tx, draft=draft: tx.update(draft))

    def add_nodes(self, swarm: Any) -> None:
        """Create nodes until there are as many as the Swarm section of /info tells."""
        managers = [remote["NodeID"] for remote in swarm["RemoteManagers"] or ()]
        for id in managers:
            if self.harness.get(api.Node, id) is None:
                a_node(self.harness, id, manager=True)
        for number in range(len(self.harness.store.view().all(api.Node)), swarm.get("Nodes", 0)):
            a_node(self.harness, f"worker{number}")
        members = [FakeMember(number, id) for number, id in enumerate(managers)]
        self.harness.membership.listed = [*members]

    def _shown(self) -> Iterator[tuple[str, Any]]:
        for exchange in self.exchanges:
            found = re.match(r"/v1\.41/(\w+)", exchange["request"]["path"])
            kind, body = found[1] if found else "", exchange["response"].get("body")
            if exchange["request"]["method"] == "GET" and kind in BUILDERS:
                for one in body if isinstance(body, list) else [body]:
                    if "message" not in one and "_hex" not in one:
                        yield kind, one

    def _with_data(self, obj: Any) -> Any:
        """Add a secret's data. Answers do not have it, but an update repeats it."""
        for exchange in self.exchanges:
            request = exchange["request"]
            if isinstance(obj, api.Secret) and f"/secrets/{obj.id}/update" in request["path"]:
                obj.spec.data = b64decode(request["body"]["Data"])
        return obj

    def _add_what_is_used(self) -> None:
        """Create networks, secrets and configs that services name but no response shows."""
        text = json.dumps([exchange["request"].get("body") for exchange in self.exchanges])
        for kind, name in ((api.Secret, "Secret"), (api.Config, "Config")):
            for id, label in re.findall(rf'"{name}ID": "(\w+)", "{name}Name": "(\w+)"', text):
                self._add_once(kind(id=id), label)
        for id in re.findall(r'"Target": "(\w{25})"', text):
            self._add_once(api.Network(id=id), id)

    def _add_once(self, obj: Any, name: str) -> None:
        view = self.harness.store.view()
        if obj.id in self.made:
            return
        if view.get(type(obj), obj.id) is None and view.named(type(obj), name) is None:
            obj.spec.annotations.name = name
            self.harness.add(obj)

    def ours(self, recorded: Any) -> Any:
        """Return recorded JSON with the ids of this run."""
        text = json.dumps(recorded)
        for old, new in self.ids.items():
            text = text.replace(old, new)
        return json.loads(text)

    def target(self, path: str) -> str:
        """Return the path with the object's current version."""
        path = str(self.ours(path))
        found = re.match(r"/v1\.41/(\w+)/(\w+)/update", path)
        if found is not None:
            stored = self.harness.there(KINDS[found[1]], found[2])
        elif path.startswith("/v1.41/swarm/update"):
            stored = self.harness.there(api.Cluster, "cluster1")
        else:
            return path
        version = stored.meta.version.index
        return re.sub(r"version=\d+", f"version={version}", path)
