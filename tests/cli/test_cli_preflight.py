"""`preflight`, which docker does not have."""

from __future__ import annotations

from typing import Any

import pytest

from swarmctl.commands import preflight
from swarmd import api
from swarmd.base.programs import PROGRAMS
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.task import TASK_SPEC
from swarmd.worker.engine.container import unsupported
from swarmd.worker.executor.fields import ineffective
from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon

Json = dict[str, Any]


def node(
    id: str = "n1", version: str = "25.0.3", os: str = "linux", addr: str = "10.1.0.1"
) -> Json:
    description = {"Hostname": id, "Engine": {"EngineVersion": version}, "Platform": {"OS": os}}
    return {"ID": id, "Description": description, "Status": {"Addr": addr}}


def network(name: str = "back", subnet: str = "10.0.1.0/24", **fields: Any) -> Json:
    ipam = {"Driver": "default", "Config": [{"Subnet": subnet}]}
    return {
        "Id": f"{name}-id",
        "Name": name,
        "Scope": "swarm",
        "Driver": "overlay",
        "IPAM": ipam,
    } | fields


def service(task: Json | None = None, ports: list[Json] | None = None, **container: Any) -> Json:
    template = {"ContainerSpec": container, "Networks": [{"Target": "back-id"}], **(task or {})}
    return {"Spec": {"Name": "web", "TaskTemplate": template, "EndpointSpec": {"Ports": ports}}}


def serve(daemon: FakeDaemon, changed: Json) -> None:
    responses = {
        "/info": {"Swarm": {"NodeID": "n1"}},
        "/nodes": [node()],
        "/networks": [
            network(),
            network("bridge", "172.17.0.0/16", Scope="local", Driver="bridge"),
        ],
        "/networks/host-id": {"Id": "local-id", "Name": "host", "Driver": "host", "Scope": "local"},
        "/services": [service(Healthcheck={"StartInterval": 1})],
        "/secrets": [{"Spec": {"Name": "plain"}}],
        "/volumes": {"Volumes": None},
        "/containers/json": [],
    }
    for path, response in (responses | changed).items():
        daemon.on("GET", path, response)


@pytest.fixture(autouse=True)
def programs(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Return the programs that this host seems to have."""
    present = set(PROGRAMS)
    monkeypatch.setattr("shutil.which", lambda name, path=None: name if name in present else None)
    return present


IN_HOST = {"Networks": [{"Target": "host-id"}]}
HOST_PORT = {"PublishMode": "host", "PublishedPort": 81, "TargetPort": 80}
ATTACHED = {"Id": "c", "Names": ["/box"], "NetworkSettings": {"Networks": {"back": {}}}}
STOPPING = [
    ("/networks", [network(Options={"dsr": ""})], "network back (used by web): ", "dsr"),
    ("/networks", [network(Driver="macvlan")], "network back", "macvlan"),
    ("/networks", [network(Driver="weave:latest")], "network back", "plugin weave"),
    ("/networks", [network(IPAM={"Driver": "infoblox"})], "network back", "plugin infoblox"),
    ("/networks", [network(EnableIPv6=True)], "network back", "only IPv4"),
    ("/networks", [network(), network("lan", Scope="local")], "network back", "overlaps"),
    ("/services", [service({"Runtime": "plugin"})], "service web", "runtime plugin"),
    ("/services", [service(Mounts=[{"Type": "cluster"}])], "service web", "cluster volumes"),
    ("/services", [service(Hosts=["db:10.0.0.1"])], "service web", "hosts entry"),
    ("/services", [service({"Resources": {"SwapBytes": 0}})], "service web", "swap"),
    ("/services", [service(IN_HOST, [HOST_PORT])], "service web", "81:80"),
    ("/services", [service(DNSConfig={"Nameservers": ["127.0.0.1"]})], "service web", "--dns"),
    ("/services", [service(Mounts=[{"VolumeOptions": {"Subpath": "a"}}])], "service", "Engine 26"),
    (
        "/services",
        [service(Secrets=[{"File": {"Name": "a"}}], Configs=[{"File": {"Name": "run/secrets/a"}}])],
        "service web",
        "same target /run/secrets/a",
    ),
    ("/nodes", [node(), node("old", "24.0.7")], "service web", "upgrade old"),
    ("/nodes", [node(addr="fd00::1")], "node n1", "IPv4"),
    ("/secrets", [{"Spec": {"Name": "s", "Driver": {"Name": "vault"}}}], "secret s", "vault"),
    ("/volumes", {"Volumes": [{"Name": "v", "ClusterVolume": {"ID": "x"}}]}, "volume v", "CSI"),
    ("/containers/json", [ATTACHED], "container box", "create it again"),
    ("/info", {"SecurityOptions": ["name=rootless"]}, "this host", "rootless"),
]


@pytest.mark.parametrize(
    ("path", "body", "subject", "word"), STOPPING, ids=[s[3] for s in STOPPING]
)
def test_what_would_stop(
    run: Run, daemon: FakeDaemon, path: str, body: object, subject: str, word: str
) -> None:
    serve(daemon, {path: body})
    ran = run("preflight")
    (line,) = ran.out.splitlines()
    assert line.startswith(f"STOPS    {subject}") and word in line
    assert ran.exit == 1 and "1 thing would stop working" in ran.err


def test_changes_are_listed_but_are_no_failure(run: Run, daemon: FakeDaemon) -> None:
    task = ATTACHED | {"Labels": {"com.docker.swarm.task.id": "t"}}
    services = [service(ports=[{"TargetPort": 80}, HOST_PORT])]
    nodes = [node(), node("win", os="windows")]
    serve(daemon, {"/services": services, "/nodes": nodes, "/containers/json": [task]})
    ran = run("preflight")
    assert ran.exit == 0
    assert [line.split(":")[0] for line in ran.out.splitlines()] == [
        "changes  node win",
        "changes  service web",
        "changes  service web",
        "Nothing would stop working (services",
    ]


def test_missing_programs(run: Run, daemon: FakeDaemon, programs: set[str]) -> None:
    programs -= {"nft", "conntrack"}
    serve(daemon, {})
    ran = run("preflight")
    assert ran.exit == 1 and "`apt install nftables conntrack`" in ran.out


@pytest.mark.parametrize(("engine", "api_version"), [(24, 43), (25, 44), (26, 45), (27, 46)])
@pytest.mark.parametrize(
    "container",
    [
        {},
        {"Hosts": ["10.0.0.1 db", "# a comment"]},
        {"Hosts": ["db:10.0.0.1"]},
        {"Hosts": ["db # 10.0.0.1"]},
        {"Healthcheck": {"Test": ["CMD", "true"], "StartInterval": 10**9}},
        {"Healthcheck": {"Test": ["NONE"], "StartInterval": 10**9}},
        {"Mounts": [{"Type": "cluster"}]},
        {"Mounts": [{"Type": "bind", "BindOptions": {"ReadOnlyForceRecursive": True}}]},
        {"Mounts": [{"Type": "bind", "BindOptions": {"ReadOnlyNonRecursive": True}}]},
        {"Mounts": [{"Type": "volume", "VolumeOptions": {"Subpath": "a"}}]},
        {"Mounts": [{"Type": "tmpfs", "TmpfsOptions": {"Options": [["exec"]]}}]},
    ],
    ids=str,
)
def test_it_stops_what_the_executor_rejects_and_nothing_else(
    container: Json, engine: int, api_version: int
) -> None:
    found = service(**container)
    swarm = preflight.SwarmSnapshot({}, [node(version=f"{engine}.0.0")], [], [found], [], [], [])
    task = api.Task(spec=TASK_SPEC.read(Fields(found["Spec"]["TaskTemplate"], "swarm.TaskSpec")))
    rejected = unsupported(task) or ineffective(task, (1, api_version))
    assert any(preflight.obstacles(swarm)) == bool(rejected)
