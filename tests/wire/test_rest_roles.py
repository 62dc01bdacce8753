"""What viewers and deployers can do through the REST API, in front of the real Control."""

from __future__ import annotations

import asyncio
import base64
import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import pytest
from aiohttp import web

from swarmctl.stack.compose import Project
from swarmctl.stack.convert import convert
from swarmctl.stack.plan import Stored, plan
from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.cluster.access import users
from swarmd.cluster.access.grants import parse_grant
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.model.volumes import BINDINGS, Binding, Copy, binding_key
from swarmd.cluster.store import edit
from swarmd.engineapi.authentication import acting_as
from swarmd.engineapi.permissions import RULES, Permission
from swarmd.gocompat.template.budget import StepBudget
from swarmd.transport.http.server import RawServer
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import ControlHarness, a_cluster, an_ingress
from tests.harness.services.layouts import a_node, tasks_on
from tests.wire.rest_kit import MANAGER, WORKER, FakeBackend, FakeControl, Reply, Rest, serving

Json = dict[str, Any]
DATA = base64.b64encode(b"hunter2").decode()
SOCKET = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/var/run/docker.sock"}
LIMITED = {"swarmd.socket": "viewer"}
AUTOMATIC: Json = {"UpdateConfig": {"FailureAction": "rollback"}}
CONSTRAINT = "engine.labels.swarmd.socket-limited==true"


def named(name: str, stack: str | None = None, **labels: str) -> Json:
    """Return the name and labels of an object; by default in the stack that its name suggests."""
    stack = name.rpartition("_")[0] if stack is None else stack
    return {"Name": name, "Labels": ({NAMESPACE_LABEL: stack} if stack else {}) | labels}


def service(name: str = "a_new", stack: str | None = None, **parts: Any) -> Json:
    """Return a ServiceSpec. `container`, `task` and `labels` are merged in; the rest is added."""
    spec = named(name, stack, **parts.pop("labels", {}))
    container = {"Image": "nginx"} | parts.pop("container", {})
    return spec | {"TaskTemplate": {"ContainerSpec": container} | parts.pop("task", {})} | parts


def mounting(source: str, kind: str = "volume", **more: Any) -> Json:
    return {"container": {"Mounts": [{"Type": kind, "Source": source, "Target": "/x"} | more]}}


def volume(source: str, stack: str = "a", driver: str = "", **options: str) -> Json:
    config = {"Name": driver, "Options": options}
    return mounting(
        source, VolumeOptions={"Labels": {NAMESPACE_LABEL: stack}, "DriverConfig": config}
    )


def inside(**fields: Any) -> Json:
    return {"container": fields}


def privileged(name: str, value: str) -> Json:
    return inside(Labels={f"swarmd.{name}": value})


def attached(network: str, **more: Any) -> Json:
    return {"task": {"Networks": [{"Target": network} | more]}}


def using(kind: str, name: str, called: str = "") -> Json:
    """`<NAME>` stands for the id of the object."""
    file = {"Name": "f", "UID": "0", "GID": "0"}
    use = {f"{kind}ID": f"<{name}>", f"{kind}Name": called or name, "File": file}
    return inside(**{f"{kind}s": [use]})


def publishing(port: int, mode: str = "ingress", protocol: str = "tcp") -> Json:
    entry = {"TargetPort": 80, "PublishedPort": port, "PublishMode": mode, "Protocol": protocol}
    return {"EndpointSpec": {"Ports": [entry]}}


def logging_to(driver: str, **options: str) -> Json:
    return {"task": {"LogDriver": {"Name": driver, "Options": options}}}


class Engine:
    """An engine of the newest API version that has nothing, and notes what it is asked."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, str]] = []

    async def respond(self, request: web.BaseRequest) -> web.Response:
        self.asked.append((request.method, request.path))
        if request.path.endswith(("/_ping", "/info", "/version")):
            body = {"HttpProxy": f"http://user:{DATA}@proxy"}
            return web.json_response(body, headers={"Api-Version": "1.56"})
        if request.path.endswith("/auth"):
            if (await request.read()) == b'{"password": "right"}':
                return web.json_response({"Status": "Login Succeeded"})
            return web.json_response({"message": f"the address says {DATA}"}, status=500)
        return web.json_response([], status=200 if request.path.endswith("/networks") else 404)


class Swarm:
    """The stacks `a`, `a_b` and `b`, and objects of no stack. Deployers have the stack `a`."""

    def __init__(self, admin: Rest, harness: ControlHarness, engine: Engine) -> None:
        self.admin, self.harness, self.engine = admin, harness, engine
        self.ids: dict[str, str] = {}
        self.stack = AsyncExitStack()
        self._clients = 0

    async def client(self, role: Role, *grants: str, stack: str = "a") -> Rest:
        stacks = (stack,) if role is Role.DEPLOYER else ()
        principal = Principal("ci", role, stacks, tuple(map(parse_grant, grants)))
        server = await RawServer.of(self.admin.api.application())
        self._clients += 1
        path = f"{self.admin.path}{self._clients}"
        loop = asyncio.get_running_loop()
        listener = await loop.create_unix_server(acting_as(server, principal), path)
        self.stack.push_async_callback(server.shut_down)
        self.stack.callback(listener.close)
        return replace(self.admin, path=path)

    async def deployer(self, *grants: str, stack: str = "a") -> Rest:
        return await self.client(Role.DEPLOYER, *grants, stack=stack)

    def body(self, spec: Json) -> bytes:
        text = json.dumps(spec)
        for name, id in self.ids.items():
            text = text.replace(f"<{name}>", id)
        return text.encode()

    async def create(self, client: Rest, kind: str, spec: Json, version: str = "") -> Reply:
        reply = await client.call("POST", f"{version}/{kind}s/create", self.body(spec))
        if reply.status == 201:
            self.ids[spec["Name"]] = reply.json.get("ID") or reply.json["Id"]
        return reply

    async def add(self, kind: str, spec: Json) -> None:
        reply = await self.create(self.admin, kind, spec)
        assert reply.status == 201, reply.body

    async def update(self, client: Rest, spec: Json, query: str = "", **headers: str) -> Reply:
        index = self.stored(spec["Name"]).meta.version.index
        target = f"/services/{spec['Name']}/update?version={index}{query}"
        sent = {key.replace("_", "-"): value for key, value in headers.items()}
        return await client.call("POST", target, self.body(spec), headers=sent)

    def stored(self, name: str) -> api.Service:
        return self.harness.there(api.Service, self.ids[name])

    def state(self) -> list[Any]:
        kinds = (api.Service, api.Secret, api.Config, api.Network, api.Cluster, api.Resource)
        return [list(self.harness.store.view().all(kind)) for kind in kinds]


@pytest.fixture
async def swarm(tmp_path: Path) -> AsyncIterator[Swarm]:
    harness, engine = ControlHarness(), Engine()
    a_cluster(harness, VXLANUDPPort=7789)
    an_ingress(harness)
    harness.add(api.Network(id="h" * 25, spec={"annotations": {"name": "host"}}))
    harness.add(api.Network(id="d" * 25, spec={"annotations": {"name": "bridge"}}))
    backend = FakeBackend(MANAGER, InProcess([harness.control], Peer(local=True), None))
    backend.store = harness.store
    path, server = str(tmp_path / "e.sock"), RawServer(engine.respond)
    listener = await asyncio.get_running_loop().create_unix_server(server, path)
    async with listener, serving(tmp_path, backend, engine=path) as admin:
        made = Swarm(admin, harness, engine)
        for name in ("a_key", "b_key", "key"):
            await made.add("secret", named(name) | {"Data": DATA})
        for name in ("a_conf", "b_conf"):
            await made.add("config", named(name) | {"Data": DATA})
        for name in ("a_net", "b_net", "proxy"):
            await made.add("network", named(name) | {"Driver": "overlay"})
        for name in ("a_web", "b_web", "a_b_web", "traefik"):
            await made.add("service", service(name))
        async with made.stack:
            yield made
    await server.shut_down()


def check_refused(reply: Reply, right: str) -> None:
    kind, _, name = right.partition(":")
    needs = f"the {kind} {name}" if kind in ("role", "stack") else f"the grant {right}"
    assert reply.status == 403 and f"(needs {needs})" in reply.message, (reply.status, reply.body)


# The table of routes

# All that is open to others than admins. A new row of that kind must be added here on purpose.
FOR_VIEWERS = """
/_ping /version /info /events /swarm /nodes /nodes/{id} /services /services/{id} /services/{id}/logs
/tasks /tasks/{id} /tasks/{id}/logs /tasks/{id}/why /secrets /secrets/{id} /configs /configs/{id}
/networks /networks/ /networks/{id} /swarmd/whoami /swarmd/address /swarmd/backup/recovery
/swarmd/certificates /swarmd/gossip /swarmd/tasks/changes /swarmd/drains /swarmd/schedules
/swarmd/stats /swarmd/services/{id}/audit /swarmd/rebalances /swarmd/volumes /swarmd/volumes/{id}
/swarmd/transfers/{id}
/swarmd/stacks /swarmd/stacks/{id} /swarmd/stacks/{id}/diff
""".split()  # noqa: SIM905
FOR_DEPLOYERS = """
stack-deploy stack-rollback stack-lock stack-remove
service-create service-update service-remove secret-create secret-update secret-remove
config-create config-update config-remove network-create network-remove image-lookup
service-run service-rebalance rebalance-cancel task-exec registry-login volume-export volume-import
""".split()  # noqa: SIM905
NOT_IN_THE_TABLE = [
    ("GET", "/images/json"),
    ("GET", "/volumes"),
    ("GET", "/containers/x/archive?path=/"),
    ("POST", "/containers/x/exec"),
    ("POST", "/build"),
    ("POST", "/session"),
    ("POST", "/swarm%2Finit"),
    ("GET", "//containers/json"),
    ("GET", "/%761.41/containers/json"),
    ("GET", "/v1.41/v1.41/containers/json"),
    ("GET", "/services/../containers/json"),
    ("GET", "http://docker/containers/json"),
    ("GET", "/swarm/unlockkey/"),
    ("GET", "/libpod/containers/json"),
    ("PUT", "/services/a_web"),
    ("OPTIONS", "/containers/json"),
]


@pytest.mark.parametrize("role", Role)
async def test_each_role_reaches_its_routes_and_no_others(swarm: Swarm, role: Role) -> None:
    client = await swarm.client(role)
    swarm.admin.backend.state = WORKER  # so that no route streams, or waits for a manager
    for (method, path), rule in RULES.items():
        is_read = method in ("GET", "HEAD") and path in FOR_VIEWERS
        assert is_read == (rule.permission is Permission.READ), path
        assert (rule.action in FOR_DEPLOYERS) == (rule.permission is Permission.DEPLOY), path
        allowed = {Role.VIEWER: is_read, Role.DEPLOYER: is_read or rule.action in FOR_DEPLOYERS}
        for version in ("", "/v1.24"):
            target = version + path.replace("{id}", "x") + "?until=x"
            asked = len(swarm.engine.asked), len(swarm.admin.backend.asked)
            reply = await client.call(method, target)
            assert (reply.status != 403) == allowed.get(role, True), (method, target, reply.body)
            if reply.status == 403:
                assert rule.action in reply.message and "(needs the role " in reply.message
                assert asked == (len(swarm.engine.asked), len(swarm.admin.backend.asked))


async def test_calls_behind_the_routes_for_viewers_are_allowed_too(swarm: Swarm) -> None:
    viewer = await swarm.client(Role.VIEWER)
    for path in sorted(set(FOR_VIEWERS) - {"/events", "/swarmd/tasks/changes"}):  # endless
        target = path.replace("{id}", "a_web")
        replies = [await client.call("GET", target) for client in (swarm.admin, viewer)]
        assert replies[0].status == replies[1].status, (path, replies[1].body)


@pytest.mark.parametrize("role", [Role.VIEWER, Role.DEPLOYER])
async def test_nothing_passes_to_the_engine(swarm: Swarm, role: Role) -> None:
    client = await swarm.client(role)
    swarm.engine.asked.clear()
    for method, target in NOT_IN_THE_TABLE:
        for headers in ({}, {"Connection": "Upgrade", "Upgrade": "tcp"}):
            check_refused(await client.call(method, target, headers=headers), "role:admin")
    assert (await client.call("HEAD", "/containers/x/archive")).status == 403
    assert (await client.call("GET", "/events?until=1")).status == 200
    await client.call("GET", "/networks#/../containers/json")
    assert {path for _, path in swarm.engine.asked} <= {"/_ping", "/networks"}


# Reading


@pytest.mark.parametrize("role", [Role.VIEWER, Role.DEPLOYER])
async def test_responses_have_no_token_secret_or_data_of_others(swarm: Swarm, role: Role) -> None:
    client = await swarm.client(role)
    stored = {"annotations": {"name": "vault"}, "driver": {"name": "x", "options": {"t": DATA}}}
    swarm.harness.add(api.Secret(id="v" * 25, spec=stored))
    paths = [
        "/swarm",
        "/info",
        f"/secrets/{'v' * 25}",
        "/secrets",
        "/secrets/a_key",
        "/configs/b_conf",
        "/services",
    ]
    paths += [f"/configs/{swarm.ids['b_conf']}", '/configs?filters={"name":["b"]}']
    for path in paths:
        text = json.dumps(await client.get(path))
        assert "SWMTKN" not in text and DATA not in text, path
    own = (await client.get("/configs/a_conf"))["Spec"].get("Data")
    assert own == (DATA if role is Role.DEPLOYER else None)
    assert "SWMTKN" in json.dumps(await swarm.admin.get("/swarm")), "the stored ones are intact"
    assert (await swarm.admin.get("/configs/b_conf"))["Spec"]["Data"] == DATA


@pytest.mark.parametrize("role", [Role.VIEWER, Role.DEPLOYER])
async def test_every_role_gets_the_stats(swarm: Swarm, role: Role) -> None:
    client, leader = await swarm.client(role), FakeControl()
    leader.responses["TaskControl/GetStats"] = api.GetStatsResponse(nodes=[{"node_id": "n"}])
    swarm.admin.backend.client = leader
    assert [node["ID"] for node in (await client.get("/swarmd/stats"))["Nodes"]] == ["n"]


@pytest.mark.parametrize(
    ("filters", "names"),
    [
        ({"name": ["^a_.*t$", "proxy|b_net"]}, {"a_net", "b_net", "proxy"}),
        ({"name": [r"^[[:lower:]]{5}\z"]}, {"proxy"}),  # Go's syntax, which Python's `re` lacks
        ({"id": ["(.*.*.*)*!"]}, set()),  # would take hours with backtracking
        ({"name": ["(", "a{99999999999999999999}", "^b_"]}, {"b_net"}),
        ({"name": [r"\pL{1000}"]}, set()),
    ],
)
async def test_a_viewer_filters_networks_by_any_pattern(
    swarm: Swarm, filters: Json, names: set[str]
) -> None:
    viewer = await swarm.client(Role.VIEWER)
    found = await viewer.get(f"/networks?filters={quote(json.dumps(filters))}")
    assert {network["Name"] for network in found} == names


@pytest.mark.parametrize(
    "container", [{"Mounts": [{}] * 100_000}, {"Labels": dict.fromkeys(range(10_000), "")}]
)
async def test_a_deployers_huge_spec_is_refused_before_it_is_converted(
    swarm: Swarm, container: Json
) -> None:
    deployer = await swarm.deployer()
    reply = await deployer.call("POST", "/services/create", service(container=container))
    text = "only admins may send more than 10000 JSON values"
    assert (reply.status, reply.message) == (400, text)


async def test_a_deployer_rebalances_only_its_own_services(swarm: Swarm) -> None:
    swarm.admin.backend.store = swarm.harness.store
    for id in ("n0", "n1"):
        swarm.harness.add(a_node(id))
    for name in ("a_web", "b_web"):
        for task in tasks_on(swarm.stored(name), ["n0", "n0"]):
            swarm.harness.add(task)
    deployer, path = await swarm.deployer(), "/swarmd/rebalances"
    assert (await deployer.call("POST", path, {"Services": ["a_web", "b_web"]})).status == 403
    assert (await deployer.get(path))["Rebalances"] == []
    assert (await deployer.call("POST", path, {})).status == 200
    [stored] = (await deployer.get(path))["Rebalances"]
    assert stored["ServiceID"] == swarm.ids["a_web"]
    for name, status in (("b_web", 403), ("a_web", 204)):
        reply = await deployer.call("DELETE", f"/swarmd/services/{name}/rebalance")
        assert reply.status == status


async def test_failed_image_lookup_says_nothing_about_the_address(swarm: Swarm) -> None:
    reply = await (await swarm.deployer()).call("GET", "/distribution/127.0.0.1:1/x/json")
    text = "image 127.0.0.1:1/x could not be looked up in its registry"
    assert (reply.status, reply.message) == (404, text)


async def test_deployer_logs_in_at_a_registry_but_learns_no_cause(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    reply = await deployer.call("POST", "/auth", b'{"password": "right"}')
    assert (reply.status, json.loads(reply.body)) == (200, {"Status": "Login Succeeded"})
    reply = await deployer.call("POST", "/auth", b"{}")
    assert reply.status == 400 and DATA not in reply.message
    assert DATA in (await swarm.admin.call("POST", "/auth", b"{}")).message


# Specs of services

ON_ONE_ADDRESS = privileged("port-addresses", "127.0.0.1:7001:80/tcp") | {
    "task": {"Placement": {"Constraints": ["engine.labels.swarmd.port-addresses==true"]}}
}
ESCAPES: list[tuple[Json, str]] = [
    (mounting("/", "bind"), "bind:/"),
    (mounting("/etc", ""), "bind:/etc"),  # without a type, it is a bind
    (mounting("/etc/", "BIND", ReadOnly=True), "bind:/etc:ro"),
    (
        mounting("/etc", "bind", ReadOnly=True, BindOptions={"ReadOnlyNonRecursive": True}),
        "bind:/etc",
    ),
    (mounting("/{{.Service.Name}}", "bind"), "role:admin"),
    (inside(Mounts=[SOCKET | {"ReadOnly": True}]), "bind:/var/run/docker.sock"),
    (inside(Mounts=[SOCKET]) | {"labels": LIMITED}, "socket:viewer"),
    (mounting("/var/run", "bind") | {"labels": LIMITED}, "bind:/var/run"),
    (mounting("x", "npipe"), "role:admin"),
    (mounting("a_x", "cluster"), "volume:a_x"),
    (mounting("/etc", "tmpfs"), "role:admin"),
    (mounting("", "tmpfs", TmpfsOptions={"Options": [["dev"]]}), "role:admin"),
    (mounting("", "tmpfs", Target="/x,type=bind,source=/"), "role:admin"),
    (mounting("a_x", Target='/{{printf "%c" 44}}'), "role:admin"),
    (volume("a_x", type="none", o="bind", device="/"), "bind:/"),
    (volume("", type="none", o="bind", device="/root"), "bind:/root"),
    (volume("a_x", type="ext4", device="/dev/sda1"), "volume-driver:local"),
    (volume("a_x", driver="sshfs"), "volume-driver:sshfs"),
    (volume("b_data"), "volume:b_data"),
    (volume("data"), "volume:data"),
    (volume("a_b_data"), "volume:a_b_data"),
    (volume("a_x", stack="b"), "stack:b"),
    (mounting("a_gone_data"), "volume:a_gone_data"),
    (mounting("a_data"), "volume:a_data"),
    (volume("a_/../b_data"), "role:admin"),
    (volume('a_{{"b"}}_data'), "role:admin"),
    (volume('{{index .Service.Labels "v"}}') | {"labels": {"v": "b_data"}}, "role:admin"),
    (volume("a_{{.Task.Slot}}_data"), "role:admin"),
    (using("Secret", "b_key"), "secret:b_key"),
    (using("Secret", "key"), "secret:key"),
    (using("Config", "b_conf"), "config:b_conf"),
    (attached("b_net"), "network:b_net"),
    (attached("<proxy>"), "network:proxy"),
    (attached("host"), "network:host"),
    (attached("a_net", DriverOpts={"k": "v"}), "role:admin"),
    (attached("bridge"), "role:admin"),
    (privileged("privileged", "true"), "privilege:privileged"),
    (privileged("pid", "host"), "privilege:pid"),
    (privileged("ipc", "host"), "privilege:ipc"),
    (privileged("gpus", '[{"Count": -1}]'), "privilege:gpus"),
    (privileged("devices", '["/dev/sda:/dev/x"]'), "device:/dev/sda"),
    (privileged("security-opt", '["seccomp=unconfined"]'), "privilege:security-opt"),
    (privileged("attachment", "x"), "role:admin"),
    (inside(Labels={NAMESPACE_LABEL: "b"}), "stack:b"),
    ({"labels": {"swarmd.tomorrow": "x"}}, "role:admin"),
    ({"labels": {"swarmd.volume-group": "a_db,b_data"}}, "volume:b_data"),
    ({"labels": {"swarmd.volume-group": "a_{{.Task.Slot}}"}}, "role:admin"),
    (inside(CapabilityAdd=["cap_sys_admin"]), "capability:SYS_ADMIN"),
    (inside(CapabilityAdd=["ALL"], CapabilityDrop=["ALL"]), "capability:ALL"),
    (inside(Privileges={"CredentialSpec": {"File": "x"}}), "privilege:credential-spec"),
    (inside(Privileges={"SELinuxContext": {"Disable": True}}), "privilege:selinux"),
    (inside(Privileges={"Seccomp": {"Mode": "unconfined"}}), "privilege:seccomp"),
    (inside(Privileges={"AppArmor": {"Mode": "disabled"}}), "privilege:apparmor"),
    (inside(OomScoreAdj=-1000), "privilege:oom-score-adj"),
    (inside(Sysctls={"kernel.shmmax": "1"}), "sysctl:kernel.shmmax"),
    (inside(Ulimits=[{"Name": "rtprio", "Soft": 99, "Hard": 99}]), "role:admin"),
    (logging_to("syslog"), "log-driver:syslog"),
    (logging_to("json-file", path="/etc/cron.d/x"), "log-driver:json-file"),
    (logging_to("", path="/etc/cron.d/x"), "role:admin"),
    (publishing(22), "port:22"),
    (publishing(2377, "host"), "port:2377"),
    (publishing(5000), "port:5000"),
    (publishing(8443), "port:8443"),
    (publishing(7789, protocol="udp"), "port:7789"),
    (publishing(65536 + 22), "role:admin"),
    (publishing(7000, "host", "udp"), "port:7000"),
    (publishing(7001, "host") | ON_ONE_ADDRESS, "port:7001"),
    (publishing(0), "port:30000-32767"),
    (publishing(0, "host"), "port:32768-60999"),
    (inside(CapabilityAdd=["net_raw"], CapabilityDrop=["ALL"]), "role:admin"),
    (mounting("/srv", "bind", BindOptions={"Propagation": "rshared"}), "role:admin"),
    (mounting("/srv", "bind", BindOptions={"Propagation": "shared"}), "role:admin"),
    (inside(Env=['X={{if eq .Node.ID "x"}}{{range 999999999}}x{{end}}{{end}}']), "role:admin"),
    (inside(Env=['{{"={{if eq .Node.ID `x`}}{{range 999999999}}x{{end}}{{end}}"}}']), "role:admin"),
    (inside(Hostname='{{printf "%9999s" ""}}'), "role:admin"),
    (logging_to("json-file", tag='{{define "a"}}{{end}}'), "role:admin"),
    (inside(Groups=["keep-groups"]), "role:admin"),
    (inside(Labels={f"{NAMESPACE_LABEL}=b": ""}), "role:admin"),
    (inside(Isolation="hyperv"), "role:admin"),
    ({"Mode": {"Replicated": {"Replicas": 300}}}, "limit:tasks=300"),
]
HARMLESS: list[Json] = [
    volume("a_data"),
    volume("a_db_data", driver="local"),
    volume("{{.Service.Name}}-{{ .Task.Slot }}"),
    mounting(""),
    mounting("", "tmpfs", TmpfsOptions={"SizeBytes": 4096, "Options": [["exec"]]}),
    using("Secret", "a_key"),
    using("Config", "a_conf"),
    attached("a_net", Aliases=["db.example.com"]),
    privileged("security-opt", '["no-new-privileges"]'),
    inside(CapabilityDrop=["ALL"], CapabilityAdd=["NET_BIND_SERVICE"], OomScoreAdj=500),
    inside(Privileges={"CredentialSpec": None, "SELinuxContext": None, "NoNewPrivileges": True}),
    inside(
        Sysctls={"net.core.somaxconn": "1024"}, Ulimits=[{"Name": "nofile", "Soft": 1, "Hard": 1}]
    ),
    inside(Env=["SLOT={{.Task.Slot}}"], Hostname="{{.Node.Hostname}}", User="0"),
    logging_to("json-file", **{"max-size": "1m"}),
    inside(Env=['A={{index .Service.Labels "a"}}', 'B={"a": {"b": 1}}'], Groups=["docker", "44"]),
    logging_to("json-file", tag="{{.ImageName}}/{{.Name}}"),
    {"labels": {"swarmd.depends-on": "a_db,b_web:healthy", "traefik.enable": "true"}},
    {"labels": {"swarmd.volume-binding": "off", "swarmd.client-address": "false"}},
    inside(Labels={"swarmd.stop-delay": "15s"}),
    mounting(
        "a_c", VolumeOptions={"Labels": {NAMESPACE_LABEL: "a", "swarmd.volume-binding": "off"}}
    ),
]


async def test_escapes_are_refused_with_the_missing_right(swarm: Swarm) -> None:
    deployer, before = await swarm.deployer(), swarm.state()
    for parts, right in ESCAPES:
        if not right.startswith("limit:"):  # beside `a_web`, a new service needs a higher one
            check_refused(await swarm.create(deployer, "service", service(**parts)), right)
        check_refused(await swarm.update(deployer, service("a_web", **parts)), right)
    assert swarm.state() == before


async def test_the_named_grant_is_enough(swarm: Swarm) -> None:
    for parts, right in ESCAPES:
        if not right.startswith(("role:", "stack:")):
            reply = await swarm.update(await swarm.deployer(right), service("a_web", **parts))
            assert reply.status == 200, (right, reply.body)


async def test_usual_services_need_no_grant(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    for number, parts in enumerate(HARMLESS):
        reply = await swarm.create(deployer, "service", service(f"a_s{number}", **parts))
        assert reply.status == 201, reply.body


async def test_stack_whose_services_share_volumes_needs_no_grant(swarm: Swarm) -> None:
    def with_volumes(*names: str) -> Json:
        mounts = [{"type": "volume", "source": name, "target": f"/{name}"} for name in names]
        return {"image": "nginx", "networks": {"default": None}, "volumes": mounts}

    model = {
        "name": "a",
        "services": {"db": with_volumes("db"), "backup": with_volumes("db", "files")},
        "networks": {"default": {"name": "a_default"}},
        "volumes": {name: {"name": f"a_{name}"} for name in ("db", "files")},
    }
    deployer = await swarm.deployer()
    for step in plan(convert(Project("a", model, {}), (1, 52)), Stored()):
        reply = await swarm.create(deployer, step.kind, step.spec)
        assert reply.status == 201, reply.body
    assert swarm.stored("a_db").spec.annotations.labels["swarmd.volume-group"] == "a_files"


@pytest.mark.parametrize(
    ("grant", "parts", "right"),
    [
        ("bind:/srv", mounting("/srv/link", "bind"), "bind:/srv/link"),
        ("bind:/srv", mounting("/srv/..", "bind"), "bind:/srv/.."),
        ("bind:/srv:ro", mounting("/srv", "bind"), "bind:/srv"),
        ("volume:data", volume("data", type="none", o="bind", device="/"), "bind:/"),
        ("socket:viewer", inside(Mounts=[SOCKET]), "bind:/var/run/docker.sock"),
        ("secret:a_key", using("Secret", "b_key", called="a_key"), "secret:b_key"),
        ("config:b_key", using("Secret", "b_key"), "secret:b_key"),
        ("port:80-90", publishing(91), "port:91"),
        ("port:30000-30010", publishing(0), "port:30000-32767"),
    ],
)
async def test_grant_gives_no_more(swarm: Swarm, grant: str, parts: Json, right: str) -> None:
    check_refused(
        await swarm.create(await swarm.deployer(grant), "service", service(**parts)), right
    )


@pytest.mark.parametrize(
    "spec",
    [
        service("a_" + "x" * 62, **mounting("/{{.Service.Name}}", "bind")),
        service(**attached("b_net"), **inside(Hostname="x" * 1025)),
        service(**attached("b_net", Aliases=["x"] * 1000)),
        service(**inside(Mounts=[{"Type": "bind", "Source": "/"}] * 1001)),
        service(task={"Placement": {"Constraints": ["node.id!=x"] * 1001}}),
        service(**logging_to("json-file", tag="x" * 300_000)),
        service(labels={"swarmd.volume-group": "b," * 1000}),
    ],
    ids=["name", "host name", "aliases", "mounts", "constraints", "bytes", "group"],
)
async def test_huge_specs_are_refused_before_the_policy_reads_them(
    swarm: Swarm, spec: Json
) -> None:
    assert (await swarm.create(await swarm.deployer(), "service", spec)).status == 400


async def test_only_admins_create_networks_that_could_fill_a_node_object(swarm: Swarm) -> None:
    spec = named("a_big", text="x" * 5000) | {"Driver": "overlay"}
    assert (await swarm.create(await swarm.deployer(), "network", spec)).status == 400
    await swarm.add("network", spec)


async def test_old_api_versions_get_the_same_checks(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    spec = service(Networks=[{"Target": "b_net"}])
    check_refused(await swarm.create(deployer, "service", spec, "/v1.24"), "network:b_net")
    spec = service(container={"mounts": [{"type": "bind", "SOURCE": "/", "target": "/x"}]})
    check_refused(await swarm.create(deployer, "service", spec, "/v1.24"), "bind:/")


# Names and owners


@pytest.mark.parametrize("kind", ["service", "secret", "config", "network"])
async def test_new_objects_need_the_stacks_label_and_name(swarm: Swarm, kind: str) -> None:
    deployer, before = await swarm.deployer(), swarm.state()
    rest = service() | {"Data": DATA, "Driver": "overlay" if kind == "network" else None}
    for head, right in [
        (named("b_x"), "stack:b"),
        (named("a_x", ""), "role:admin"),
        (named("b_x", "a"), "role:admin"),
        (named("a_b_x", "a"), "role:admin"),
        (named("a_B_x", "a"), "role:admin"),
        (named(swarm.ids["b_web"], "a"), "role:admin"),
        (named(swarm.ids["b_key"][:4], "a"), "role:admin"),
    ]:
        check_refused(await swarm.create(deployer, kind, rest | head), right)
    assert swarm.state() == before
    assert (await swarm.create(deployer, kind, rest | named("a_c_x", "a"))).status == 201
    assert (await deployer.call("DELETE", f"/{kind}s/a_c_x")).status in (200, 204)


async def test_objects_of_others_cannot_be_changed_by_any_name(swarm: Swarm) -> None:
    deployer, before = await swarm.deployer("secret:b_key", "network:b_net"), swarm.state()
    others = {"service": "b_web", "secret": "b_key", "config": "b_conf", "network": "b_net"}
    for kind, name in others.items():
        for text in (name, swarm.ids[name], swarm.ids[name][:8]):
            check_refused(await deployer.call("DELETE", f"/{kind}s/{text}"), "stack:b")
            if kind != "network":  # for a secret, the response would tell whether Data is right
                body = service(name, "a") | {"Data": DATA}
                reply = await deployer.call("POST", f"/{kind}s/{text}/update?version=0", body)
                check_refused(reply, "stack:b")
    check_refused(await deployer.call("DELETE", "/services/traefik"), "role:admin")
    check_refused(await deployer.call("DELETE", "/services/a_b_web"), "stack:a_b")
    check_refused(await deployer.call("DELETE", "/networks/ingress"), "role:admin")
    check_refused(await swarm.update(deployer, service("a_web", "b")), "stack:b")
    assert swarm.state() == before


async def test_longer_stack_cannot_take_a_volume_of_the_shorter(swarm: Swarm) -> None:
    await swarm.add("service", service("a_db", **volume("a_b_data")))
    deployer = await swarm.deployer(stack="a_b")
    spec = service("a_b_x", **volume("a_b_data", "a_b"))
    check_refused(await swarm.create(deployer, "service", spec), "volume:a_b_data")
    spec = service("a_b_x", **volume("a_b_other", "a_b"))
    assert (await swarm.create(deployer, "service", spec)).status == 201


def store_deployer(swarm: Swarm, stack: str) -> None:
    user = users.User("other", Role.DEPLOYER, (stack,))
    swarm.harness.add(api.Extension(id="e", annotations={"name": users.USERS.name}))
    name = api.Annotations(name=users.USERS.resource_name(user.name))
    payload = users.USERS.encode(user)
    swarm.harness.add(
        api.Resource(id="u", annotations=name, kind=users.USERS.name, payload=payload)
    )


async def test_stack_without_services_keeps_its_names_for_its_deployer(swarm: Swarm) -> None:
    store_deployer(swarm, "a_c")
    reply = await swarm.create(await swarm.deployer(), "service", service("a_c_web", "a"))
    check_refused(reply, "role:admin")


async def test_shell_needs_the_rights_of_its_task(swarm: Swarm) -> None:
    """A task keeps the spec and the labels that its service had when it was made."""
    deployer = await swarm.deployer()
    for id, then, now, right in [
        ("t1", service("b_web"), "b_web", "stack:b"),
        ("t2", service("b_web", "a"), "b_web", "stack:b"),
        ("t3", service("a_web", "b"), "a_web", "stack:b"),
        ("t4", service("a_web", **mounting("/", "bind")), "a_web", "bind:/"),
        ("t5", service("a_web", **using("Secret", "b_key")), "a_web", "secret:b_key"),
        ("t6", service("a_web", **using("Secret", "a_key")), "a_web", "role:admin"),  # no profile
        ("t7", service("a_web", **using("Secret", "a_key")), "a_web", ""),
    ]:
        await swarm.update(swarm.admin if right else deployer, then)
        spec = swarm.stored(now).spec
        task = api.Task(id=id, service_id=swarm.ids[now], spec=spec.task)
        task.service_annotations.CopyFrom(spec.annotations)
        swarm.harness.add(task)
        await swarm.update(swarm.admin, service(now))
        reply = await deployer.call("POST", f"/swarmd/tasks/{id}/exec", {"Cmd": ["sh"]})
        if right:
            check_refused(reply, right)
        else:
            assert "Upgrade" in reply.message, "the route was reached"


@pytest.mark.parametrize("verb", ["export", "import"])
async def test_data_of_a_volume_needs_a_shell_in_its_service(swarm: Swarm, verb: str) -> None:
    deployer, other = await swarm.deployer(), await swarm.client(Role.DEPLOYER, stack="b")
    swarm.harness.add(api.Node(id="n1"))
    swarm.harness.add(api.Extension(id="e", annotations={"name": BINDINGS.name}))
    binding = Binding("a_data", (Copy("n1", "n1", ("a_web",)),))
    swarm.harness.add(BINDINGS.new("r", binding_key("a_data"), binding))
    path, spec = f"/swarmd/volumes/a_data/{verb}", service("a_web", **volume("a_data"))
    check_refused(await deployer.call("POST", path), "role:admin")  # No service mounts it.
    await swarm.update(swarm.admin, spec)
    check_refused(await deployer.call("POST", path), "role:admin")  # It lacks the profile.
    await swarm.update(deployer, spec)
    assert (await deployer.call("POST", path)).status == 501, "the leader was asked"
    check_refused(await other.call("POST", path), "role:admin")
    if verb == "import":
        check_refused(await deployer.call("POST", f"{path}?replace=1"), "role:admin")


async def test_versions_belong_to_their_first_name(swarm: Swarm) -> None:
    deployer = await swarm.deployer("secret:key")

    def version(name: str, stack: str, of: str) -> Json:
        return named(name, stack, **{"swarmd.version-of": of}) | {"Data": DATA}

    check_refused(await swarm.create(deployer, "secret", version("a_k", "a", "key")), "role:admin")
    index = (await deployer.get("/secrets/a_key"))["Version"]["Index"]
    target = f"/secrets/a_key/update?version={index}"
    check_refused(await deployer.call("POST", target, version("a_key", "a", "key")), "role:admin")
    assert (await swarm.create(deployer, "secret", version("a_key.v2", "a", "a_key"))).status == 201
    await swarm.add("secret", version("key.v2", "", "key"))
    assert (
        await swarm.update(deployer, service("a_web", **using("Secret", "key.v2")))
    ).status == 200


@pytest.mark.parametrize(
    ("kind", "fields", "right"),
    [
        ("secret", {"Driver": {"Name": "vault"}}, "role:admin"),
        ("network", {"Driver": "bridge"}, "role:admin"),
        ("network", {"Driver": "overlay", "ConfigOnly": True}, "role:admin"),
        ("network", {"Driver": "macvlan", "Scope": "swarm"}, "role:admin"),
        ("network", {"Driver": "overlay", "Ingress": True}, "role:admin"),
        ("network", {"Driver": "overlay", "ConfigFrom": {"Network": "lan"}}, "role:admin"),
        ("network", {"Driver": "overlay", "IPAM": {"Driver": "x"}}, "role:admin"),
        ("network", {"Driver": "overlay", "Options": {"dsr": ""}}, "role:admin"),
        (
            "network",
            {"Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.0.0.0/8"}]}},
            "role:admin",
        ),
    ],
)
async def test_drivers_and_addresses(swarm: Swarm, kind: str, fields: Json, right: str) -> None:
    deployer = await swarm.deployer()
    check_refused(await swarm.create(deployer, kind, named("a_x") | fields), right)
    assert ("POST", "/networks/create") not in swarm.engine.asked


# What an admin has left in the stack


async def test_update_asks_the_leader_no_more_than_an_admins_and_still_checks_what_it_keeps(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = service("a_own", **using("Secret", "a_key"), **attached("a_net"))
    others = service(**using("Secret", "b_key"))
    await swarm.add("service", own)
    await swarm.add("service", others)
    control, deployer = swarm.admin.backend.client, await swarm.deployer()
    calls, unary = [], control.unary

    async def counted(method: str, *arguments: Any, **options: Any) -> Any:
        calls[-1].append(method)
        return await unary(method, *arguments, **options)

    monkeypatch.setattr(swarm.admin.backend, "client", SimpleNamespace(unary=counted))
    for client in swarm.admin, deployer:
        calls.append([])
        assert (await swarm.update(client, own)).status == 200
    assert sorted(calls[0]) == sorted(calls[1])
    assert "secret:b_key" in (await swarm.update(deployer, others)).message


async def test_rollback_needs_the_rights_of_the_spec_that_returns(swarm: Swarm) -> None:
    deployer, plain = await swarm.deployer(), service("a_web")
    assert (
        await swarm.update(swarm.admin, service("a_web", **mounting("/", "bind")))
    ).status == 200
    automatic = plain | AUTOMATIC
    check_refused(await swarm.update(deployer, automatic), "bind:/")
    assert (await swarm.update(deployer, plain)).status == 200
    check_refused(await swarm.update(deployer, plain, "&rollback=previous"), "bind:/")
    assert (await swarm.update(deployer, automatic)).status == 200
    assert (await swarm.update(deployer, automatic, "&rollback=previous")).status == 200


def pause_update(swarm: Swarm, name: str) -> None:
    paused = edit(swarm.stored(name))
    paused.update_status.state = api.UpdateStatus.UpdateState.PAUSED
    swarm.harness.committer.write(lambda tx: tx.update(paused))


async def test_automatic_rollback_needs_the_rights_of_the_spec_before_a_paused_update(
    swarm: Swarm,
) -> None:
    deployer, automatic = await swarm.deployer(), service("a_web", **AUTOMATIC)
    await swarm.update(swarm.admin, service("a_web", **using("Secret", "b_key")))
    assert (await swarm.update(deployer, service("a_web"))).status == 200
    pause_update(swarm, "a_web")
    check_refused(await swarm.update(deployer, automatic), "secret:b_key")
    await swarm.admin.call("DELETE", "/secrets/b_key")  # now that spec cannot return
    assert (await swarm.update(deployer, automatic)).status == 200


async def test_pause_after_the_check_keeps_no_spec_that_was_not_checked(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    await swarm.update(swarm.admin, service("a_web", **mounting("/", "bind")))
    await swarm.update(deployer, service("a_web"))
    swarm.harness.committer.before = lambda: pause_update(swarm, "a_web")
    assert (await swarm.update(deployer, service("a_web", **AUTOMATIC))).status == 200
    assert not swarm.stored("a_web").previous_spec.task.container.mounts


async def test_update_cannot_replace_a_spec_that_was_not_checked(swarm: Swarm) -> None:
    """The deployer holds back its body until an admin has moved the service to another stack."""
    deployer, body = await swarm.deployer(), json.dumps(service("a_web")).encode()
    guess = max(each.meta.version.index for each in swarm.state()[0]) + 1
    reader, writer = await asyncio.open_unix_connection(deployer.path)
    head = f"POST /v1.41/services/a_web/update?version={guess} HTTP/1.1\r\nHost: d\r\n"
    writer.write(f"{head}Content-Length: {len(body)}\r\nExpect: 100-continue\r\n\r\n".encode())
    await reader.readuntil(b"\r\n\r\n")
    await deployer.get("/services")  # meanwhile the first request has been admitted
    await swarm.update(swarm.admin, service("a_web", "b"))
    assert swarm.stored("a_web").meta.version.index == guess
    writer.write(body)
    assert b" 200 " not in await reader.readline()
    writer.close()
    assert swarm.stored("a_web").spec.annotations.labels[NAMESPACE_LABEL] == "b"


async def test_stack_image_label_cannot_pass_off_another_image(swarm: Swarm) -> None:
    """If the label has the image of its file, an admin's `stack deploy` keeps the stored image."""
    deployer, key = await swarm.deployer(), "com.docker.stack.image"
    one, two = (f"@sha256:{digit * 64}" for digit in "12")
    cases = [
        ("nginx", f"docker.io/library/nginx:latest{one}", True),
        (f"nginx:1{one}", f"nginx:1{one}", True),
        (two[1:], two[1:], True),
        ("nginx", "evil.example/nginx", False),
        ("nginx:2", "nginx:1", False),
        (f"nginx:1{one}", f"nginx:1{two}", False),
        ("nginx", two[1:], False),
        (one[1:], two[1:], False),
    ]
    for number, (label, image, is_kept) in enumerate(cases):
        new = service(f"a_{number}", labels={key: label}, **inside(Image=image))
        assert (await swarm.create(deployer, "service", new)).status == 201
        assert (await swarm.update(deployer, new | {"Name": "a_web"})).status == 200
        for name in (new["Name"], "a_web"):
            assert (key in swarm.stored(name).spec.annotations.labels) == is_kept, (label, image)
    await swarm.update(swarm.admin, service("a_web", labels={key: "redis"}))
    assert key in swarm.stored("a_web").spec.annotations.labels


def login(password: str) -> str:
    """Return an X-Registry-Auth header."""
    return base64.urlsafe_b64encode(json.dumps({"password": password}).encode()).decode()


def stored_logins(swarm: Swarm) -> list[tuple[str, str]]:
    """Return image and login of the previous and the current spec of `a_web`."""
    stored = swarm.stored("a_web")
    containers = (spec.task.container for spec in (stored.previous_spec, stored.spec))
    return [(container.image, container.pull_options.registry_auth) for container in containers]


async def test_a_login_alone_is_no_update_and_serves_the_rollback(swarm: Swarm) -> None:
    first, second = (service("a_web", container={"Image": f"corp.test/web:{n}"}) for n in (1, 2))
    for spec in (first, second):
        await swarm.update(swarm.admin, spec, X_Registry_Auth=login("old"))
    version = swarm.stored("a_web").spec_version
    await swarm.update(swarm.admin, second, X_Registry_Auth=login("new"))
    await swarm.update(swarm.admin, second)
    assert swarm.stored("a_web").spec_version == version
    await swarm.update(swarm.admin, second, "&rollback=previous")
    assert stored_logins(swarm) == [(f"corp.test/web:{n}", login("new")) for n in (2, 1)]
    other = service("a_web", container={"Image": "other.test/web"})
    await swarm.update(swarm.admin, other, X_Registry_Auth=login("other"))
    assert [header for _, header in stored_logins(swarm)] == [login("new"), login("other")]


@pytest.mark.parametrize("empty", ["e30=", "bnVsbA==", login("")])
async def test_an_empty_login_replaces_no_stored_one(swarm: Swarm, empty: str) -> None:
    for image, header, kept in (
        ("corp.test/web:1", login("me"), login("me")),
        ("corp.test/web:2", empty, login("me")),
        ("other.test/web", empty, ""),
    ):
        spec = service("a_web", container={"Image": image})
        reply = await swarm.update(swarm.admin, spec, X_Registry_Auth=header)
        assert stored_logins(swarm)[1] == (image, kept)
        assert ("keeps its stored login" in str(reply.json)) == (image == "corp.test/web:2")


@pytest.mark.parametrize(
    "parts",
    [
        {"labels": {"swarmd.stop-delay": "5s"}},
        {"container": {"Labels": {"swarmd.stop-delay": "5"}}},
    ],
)
async def test_a_wrong_stop_delay_is_refused(swarm: Swarm, parts: Json) -> None:
    reply = await swarm.create(swarm.admin, "service", service(**parts))
    assert reply.status == 400 and "swarmd.stop-delay" in reply.message


@pytest.mark.parametrize("query", ["", "&registryAuthFrom=previous-spec"])
async def test_stored_credentials_stay_with_their_registry(swarm: Swarm, query: str) -> None:
    deployer = await swarm.deployer()
    for stored, image, kept in (
        ("corp.test/web", "corp.test/web:2", login("me")),
        ("corp.test/web", "evil.test/web", ""),
        ("corp/web", "docker.io/corp/web:2", login("me")),
        ("corp/web", "docker.io/evil.test/web", ""),
        ("corp/web", "index.docker.io/localhost/web", ""),
    ):
        for number in range(2):
            spec = service("a_web", container={"Image": stored, "Env": [f"N={number}"]})
            await swarm.update(swarm.admin, spec, X_Registry_Auth=login("me"))
        reply = await swarm.update(deployer, service("a_web", container={"Image": image}), query)
        assert reply.status == 200
        assert swarm.stored("a_web").spec.task.container.pull_options.registry_auth == kept


# The restricted profile


def is_restricted(spec: api.ServiceSpec) -> bool:
    container = spec.task.container
    has_label = container.labels.get("swarmd.profile") == "restricted"
    return has_label and "CAP_NET_RAW" in container.capability_drop and bool(spec.task.networks)


async def test_service_without_a_network_gets_one_of_its_stack(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    for name in ("a_one", "a_two"):
        assert (await swarm.create(deployer, "service", service(name), "/v1.24")).status == 201
        network = await deployer.get("/networks/a_outbound")
        assert network["Labels"] == {NAMESPACE_LABEL: "a"}
        assert [use.target for use in swarm.stored(name).spec.task.networks] == [network["Id"]]
        assert is_restricted(swarm.stored(name).spec)


async def test_network_of_others_does_not_stand_in_for_the_default_bridge(swarm: Swarm) -> None:
    await swarm.add("network", named("a_outbound", "b") | {"Driver": "overlay"})
    check_refused(await swarm.create(await swarm.deployer(), "service", service()), "stack:b")


async def test_network_of_others_gets_only_the_full_name(swarm: Swarm) -> None:
    networks = [{"Target": name, "Aliases": ["db", "b_web"]} for name in ("a_net", "proxy")]
    spec = service("a_db", task={"Networks": networks}, **inside(Hostname="db"))
    deployer = await swarm.deployer("network:proxy")
    alias, hostname = (await swarm.create(deployer, "service", spec)).json["Warnings"]
    assert "removes the alias b_web" in alias and "removes the host name" in hostname
    stored = swarm.stored("a_db").spec
    assert [list(use.aliases) for use in stored.task.networks] == [["db", "b_web"], []]
    assert not stored.task.container.hostname
    for again in (spec, (await deployer.get("/services/a_db"))["Spec"]):
        assert (await swarm.update(deployer, again)).status == 200
        assert swarm.stored("a_db").spec == stored


async def test_own_network_with_a_service_of_others_takes_no_chosen_names(swarm: Swarm) -> None:
    store_deployer(swarm, "a")
    reply = await swarm.update(swarm.admin, service("a_web", **attached("a_net")))
    assert reply.json["Warnings"] is None
    reply = await swarm.update(swarm.admin, service("traefik", **attached("a_net")))
    assert "can answer DNS queries of traefik" in reply.json["Warnings"][0]
    deployer = await swarm.deployer()
    for spec in (
        service(**attached("a_net", Aliases=["b_web"])),
        service(**attached("a_net", Aliases=["vault.example.com"])),
        service(**attached("a_net"), **inside(Hostname="vault.example.com")),
        service("a_traefik", **attached("a_net", Aliases=["traefik"])),
    ):
        reply = await swarm.create(deployer, "service", spec)
        check_refused(reply, "role:admin")
        assert "which traefik uses too" in reply.message
    usual = service("a_db", **attached("a_net", Aliases=["db"]), **inside(Hostname="db"))
    assert (await swarm.create(deployer, "service", usual)).status == 201


async def test_no_rollback_removes_the_profile(swarm: Swarm) -> None:
    """The fixture's services have no profile, like those from before an upgrade."""
    deployer, new = await swarm.deployer(), service("a_web", **inside(Image="nginx:2"))
    assert (await swarm.update(deployer, new)).status == 200
    assert not is_restricted(swarm.stored("a_web").previous_spec)
    assert (await swarm.update(deployer, new, "&rollback=previous")).status == 200
    spec = swarm.stored("a_web").spec
    assert is_restricted(spec) and spec.task.container.image == "nginx"


@pytest.mark.parametrize("is_paused", [False, True])
async def test_automatic_rollback_is_off_until_it_would_restore_a_restricted_spec(
    swarm: Swarm, is_paused: bool
) -> None:
    deployer = await swarm.deployer()
    if is_paused:
        await swarm.update(deployer, service("a_web", **inside(Image="nginx:bad")))
        pause_update(swarm, "a_web")
    new = service("a_web", **inside(Image="nginx:2"), **AUTOMATIC)
    [warning] = (await swarm.update(deployer, new)).json["Warnings"]
    assert "pauses instead of rolling back" in warning
    stored = swarm.stored("a_web")
    assert is_restricted(stored.spec) and not is_restricted(stored.previous_spec)
    assert stored.spec.update.failure_action == api.UpdateConfig.FailureAction.PAUSE
    assert (await swarm.update(deployer, new)).json["Warnings"] is None
    stored = swarm.stored("a_web")
    assert is_restricted(stored.spec) and is_restricted(stored.previous_spec)
    assert stored.spec.update.failure_action == api.UpdateConfig.FailureAction.ROLLBACK
    assert stored.previous_spec.task == stored.spec.task


async def test_update_that_the_manager_refuses_leaves_the_service_alone(swarm: Swarm) -> None:
    await swarm.add("service", service("b_port", **publishing(8080)))
    await swarm.update(swarm.admin, service("a_web", **AUTOMATIC))
    before, deployer = edit(swarm.stored("a_web")), await swarm.deployer("port:8080")
    reply = await swarm.update(deployer, service("a_web", **AUTOMATIC, **publishing(8080)))
    assert "already in use" in reply.message and swarm.stored("a_web") == before


async def test_admins_update_keeps_the_profile_until_it_removes_the_label(swarm: Swarm) -> None:
    await swarm.update(await swarm.deployer(), service("a_web"))
    shown = (await swarm.admin.get("/services/a_web"))["Spec"]
    container = shown["TaskTemplate"]["ContainerSpec"]
    container |= {"CapabilityAdd": ["CAP_NET_RAW"], "CapabilityDrop": []}
    [warning] = (await swarm.update(swarm.admin, shown)).json["Warnings"]
    assert "removes the capability NET_RAW" in warning and is_restricted(swarm.stored("a_web").spec)
    del shown["TaskTemplate"]["Networks"]
    assert "--container-label-rm" in (await swarm.update(swarm.admin, shown)).message
    del container["Labels"]
    assert (await swarm.update(swarm.admin, shown)).status == 200
    assert swarm.stored("a_web").spec.task.container.capability_add == ["CAP_NET_RAW"]


async def test_job_without_the_profile_is_not_run_for_a_deployer(swarm: Swarm) -> None:
    await swarm.add("service", service("a_job", Mode={"ReplicatedJob": {}}))
    reply = await (await swarm.deployer()).call("POST", "/swarmd/services/a_job/run")
    assert reply.status == 403 and "service update --force a_job" in reply.message


async def test_refusal_names_all_that_is_lacking(swarm: Swarm) -> None:
    ports = [{"TargetPort": 80, "PublishedPort": port} for port in range(8000, 8020)]
    parts = {"EndpointSpec": {"Ports": ports}, "Mode": {"Replicated": {"Replicas": 300}}}
    spec = service("a_web", **mounting("/", "bind"), **attached("proxy"), **parts)
    reply = await swarm.update(await swarm.deployer(), spec)
    limits = ("limit:tasks=300", "limit:addresses=602")
    for right in ("bind:/", "network:proxy", *limits, *(f"port:{n}" for n in range(8000, 8020))):
        check_refused(reply, right)


# Limits


def scaled(name: str, replicas: int, **parts: Any) -> Json:
    return service(name, Mode={"Replicated": {"Replicas": replicas}}, **parts)


async def test_tasks_of_all_services_count_against_the_limit(swarm: Swarm) -> None:
    deployer = await swarm.deployer("limit:tasks=10")
    assert (await swarm.create(deployer, "service", scaled("a_one", 9))).status == 201
    check_refused(await swarm.create(deployer, "service", scaled("a_two", 0)), "limit:tasks=11")
    job = service("a_job", Mode={"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 5}})
    check_refused(await swarm.create(deployer, "service", job), "limit:tasks=15")
    await swarm.update(swarm.admin, scaled("a_one", 50))
    assert (await swarm.update(deployer, scaled("a_one", 40))).status == 200, "it takes no more"
    check_refused(await swarm.update(deployer, scaled("a_one", 41)), "limit:tasks=42")


async def test_deployer_cannot_use_up_the_ingress_subnet(swarm: Swarm) -> None:
    spec, port = scaled("a_web", 150, **publishing(8081)), "port:8081"
    check_refused(await swarm.update(await swarm.deployer(port), spec), "limit:addresses=151")
    assert (
        await swarm.update(await swarm.deployer(port, "limit:addresses=151"), spec)
    ).status == 200


@pytest.mark.parametrize(
    ("count", "task_state", "node_state", "is_refused"),
    [
        (11, "RUNNING", "READY", True),
        (10, "RUNNING", "READY", False),
        (11, "SHUTDOWN", "READY", False),
        (11, "RUNNING", "DOWN", False),
    ],
)
async def test_stopping_tasks_are_limited_even_if_their_service_is_gone(
    swarm: Swarm, count: int, task_state: Any, node_state: Any, is_refused: bool
) -> None:
    deployer = await swarm.deployer("limit:tasks=10")
    swarm.harness.add(api.Node(id="slow", status={"state": node_state}))
    removed = api.Service(id="removed", spec=swarm.stored("a_web").spec)
    for task in tasks_on(removed, ["slow"] * count):
        task.desired_state, task.status.state = api.TaskState.REMOVE, task_state
        swarm.harness.add(task)
    created = await swarm.create(deployer, "service", scaled("a_new", 9))
    updated = await swarm.update(deployer, service("a_web", **inside(Env=["A=new"])))
    if is_refused:
        check_refused(created, "limit:tasks=11")
        check_refused(updated, "limit:tasks=11")
    else:
        assert (created.status, updated.status) == (201, 200)
    assert (await deployer.call("DELETE", "/services/a_web")).status == 200


async def test_tasks_that_a_paused_update_has_left_count_against_the_limit(swarm: Swarm) -> None:
    deployer, shared = await swarm.deployer("network:proxy"), attached("proxy")
    assert (await swarm.create(deployer, "service", scaled("a_1", 60, **shared))).status == 201
    for task in tasks_on(swarm.stored("a_1"), ["n0"] * 60):
        swarm.harness.add(task)
    assert (await swarm.update(deployer, scaled("a_1", 60, **attached("a_net")))).status == 200
    pause_update(swarm, "a_1")
    reply = await swarm.create(deployer, "service", scaled("a_2", 60, **shared))
    check_refused(reply, "limit:addresses=121")


async def test_volumes_of_all_slots_and_stored_bindings_count_against_the_limit(
    swarm: Swarm,
) -> None:
    swarm.harness.add(api.Extension(id="e", annotations={"name": BINDINGS.name}))
    for number, name in enumerate(("a_gone", "a_one-1", "b_data", "a_b_data")):
        binding = Binding(name, (Copy("n0", "host"),))
        swarm.harness.add(BINDINGS.new(f"r{number}", binding_key(name), binding))
    deployer, per_slot = (
        await swarm.deployer("limit:volumes=4"),
        volume("{{.Service.Name}}-{{.Task.Slot}}"),
    )
    assert (await swarm.create(deployer, "service", scaled("a_one", 3, **per_slot))).status == 201
    check_refused(await swarm.update(deployer, scaled("a_one", 4, **per_slot)), "limit:volumes=5")
    check_refused(
        await swarm.update(deployer, service("a_web", **volume("a_new"))), "limit:volumes=5"
    )
    above = await swarm.deployer("limit:volumes=1")
    assert (await swarm.update(above, service("a_web", **volume("a_gone")))).status == 200
    reply = await swarm.update(await swarm.deployer(), scaled("a_one", 10**9, **per_slot))
    check_refused(reply, "limit:volumes=10001")


async def test_long_volume_names_hide_no_others_from_the_limit(swarm: Swarm) -> None:
    names = [f"a_{start}{number}" for start in ("x" * 260, "z") for number in range(100)]
    options = {"Type": "volume", "VolumeOptions": {"Labels": {NAMESPACE_LABEL: "a"}}}
    mounts = [
        {"Source": name + "-{{.Task.Slot}}", "Target": f"/{number}", **options}
        for number, name in enumerate(names)
    ]
    spec = scaled("a_one", 100, **inside(Mounts=mounts))
    reply = await swarm.create(await swarm.deployer(), "service", spec)
    check_refused(reply, "limit:volumes=10000")


async def test_a_deployers_dependencies_are_limited(swarm: Swarm) -> None:
    spec = service("a_one", labels={"swarmd.depends-on": ",".join(["b_web"] * 1001)})
    reply = await swarm.create(await swarm.deployer(), "service", spec)
    assert reply.status == 400
    assert "dependencies" in reply.message


async def test_stored_files_and_their_copies_count_against_the_limit(swarm: Swarm) -> None:
    deployer = await swarm.deployer("limit:bytes=10000", "limit:networks=1")
    data = {"Data": base64.b64encode(bytes(4000)).decode()}
    assert (await swarm.create(deployer, "secret", named("a_big") | data)).status == 201
    for replicas, status in ((2, 403), (1, 200)):
        spec = scaled("a_web", replicas, **using("Secret", "a_big"), **attached("a_net"))
        assert (await swarm.update(deployer, spec)).status == status
    assert "limit:bytes=" in (await swarm.create(deployer, "config", named("a_c") | data)).message
    index = (await deployer.get("/secrets/a_big"))["Version"]["Index"]
    above, target = await swarm.deployer("limit:bytes=1"), f"/secrets/a_big/update?version={index}"
    assert (await above.call("POST", target, named("a_big") | data)).status == 200
    network = named("a_more") | {"Driver": "overlay"}
    check_refused(await swarm.create(deployer, "network", network), "limit:networks=2")


async def test_templated_config_has_no_loops(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    for text, status in ((b"{{range 9}}x{{end}}", 403), (b'p={{ secret "key" }}\n', 201)):
        parts = {"Data": base64.b64encode(text).decode(), "Templating": {"Name": "golang"}}
        assert (await swarm.create(deployer, "config", named("a_t") | parts)).status == status


async def test_deployer_makes_one_write_at_a_time(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    deployer, unary = await swarm.deployer(), swarm.admin.backend.client.unary
    arrived, gate, writes = asyncio.Event(), asyncio.Event(), []

    async def held(method: str, request: Any, *arguments: Any, **options: Any) -> Any:
        if method.endswith("CreateSecret") and request.spec.annotations.name != "admins":
            writes.append(request)
            arrived.set()
            await gate.wait()
        return await unary(method, request, *arguments, **options)

    monkeypatch.setattr(swarm.admin.backend, "client", SimpleNamespace(unary=held))
    specs = [named(f"a_{number}") | {"Data": DATA} for number in range(5)]
    replies = asyncio.gather(*(swarm.create(deployer, "secret", spec) for spec in specs))
    await arrived.wait()
    await deployer.get("/services")
    await swarm.add("secret", named("admins") | {"Data": DATA})
    waiting = len(writes)
    gate.set()
    assert [reply.status for reply in await replies] == [201] * 5 and waiting == 1


async def test_costly_template_is_refused_early_even_for_an_admin(swarm: Swarm) -> None:
    spec = service(**inside(Env=["X={{range 20000}}x{{end}}"]))
    assert "too much work" in (await swarm.create(swarm.admin, "service", spec)).message


async def test_no_template_of_a_refused_spec_is_run(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    deployer, steps = await swarm.deployer(), []
    monkeypatch.setattr(StepBudget, "spend", lambda *_, **__: steps.append(1))
    parts = volume("a_{{range 9}}x{{end}}")
    check_refused(await swarm.create(deployer, "service", service(**parts)), "role:admin")
    check_refused(await swarm.update(deployer, service("a_web", **parts)), "role:admin")
    assert not steps
    assert (await swarm.create(swarm.admin, "service", service(**parts))).status == 201 and steps


async def test_rollback_does_not_pass_on_an_unchecked_spec(swarm: Swarm) -> None:
    deployer = await swarm.deployer()
    await swarm.update(deployer, service("a_web"))
    costly = service("a_web", **inside(Env=["X={{range 4000000}}x{{end}}"]))
    assert (await swarm.update(deployer, costly, "&rollback=previous")).status == 200


# The label that limits the socket


async def test_socket_label_replaces_tasks_and_keeps_them_on_swarmd(swarm: Swarm) -> None:
    before = swarm.stored("traefik").spec.task
    assert (await swarm.update(swarm.admin, service("traefik", labels=LIMITED))).status == 200
    task = swarm.stored("traefik").spec.task
    assert task.container != before.container and task.placement.constraints == [CONSTRAINT]
    shown = (await swarm.admin.get("/services/traefik"))["Spec"]
    await swarm.update(swarm.admin, shown)
    assert swarm.stored("traefik").spec.task == task
    await swarm.update(swarm.admin, shown | {"Labels": {}})
    task = swarm.stored("traefik").spec.task
    assert task.container == before.container and not task.placement.constraints


@pytest.mark.parametrize(
    "parts",
    [
        {"labels": {"swarmd.socket": "veiwer"}},
        {"labels": {"swarmd.socket": ""}},
        {"labels": {"swarmd.sockets": "viewer"}},
        {"labels": {"Swarmd.Socket": "viewer"}},
        inside(Labels=LIMITED),
        inside(Labels={"swarmd.socket-limited": "true"}),
    ],
)
async def test_mistaken_socket_label_is_an_error(swarm: Swarm, parts: Json) -> None:
    reply = await swarm.create(swarm.admin, "service", service(**parts))
    assert (reply.status, "expected swarmd.socket=viewer" in reply.message) == (400, True)


async def test_an_admin_is_served_during_a_flood_of_a_viewers_expensive_listings(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    viewer, leader, listed = await swarm.client(Role.VIEWER), swarm.admin.backend.client, 0
    unary, flooded = leader.unary, asyncio.Event()

    async def slow_unary(method: str, request: Any, **options: Any) -> Any:
        nonlocal listed
        if method == "Control/ListTasks":
            listed += 1
            flooded.set()
            end = time.thread_time() + 0.1
            while time.thread_time() < end:
                pass
        return await unary(method, request, **options)

    monkeypatch.setattr(leader, "unary", slow_unary)
    async with asyncio.TaskGroup() as group:
        requests = [group.create_task(viewer.call("GET", "/tasks")) for _ in range(30)]
        await flooded.wait()
        await swarm.add("config", named("urgent") | {"Data": DATA})
        assert listed < len(requests) / 2
        monkeypatch.undo()
    assert {request.result().status for request in requests} == {200}
