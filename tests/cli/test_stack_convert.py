"""From the recorded JSON of `docker compose config` to specs, and the keys that are reported."""

from __future__ import annotations

import base64
import copy
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from swarmctl.errors import CliError
from swarmctl.stack import compose, keys
from swarmctl.stack.checks import check_stack
from swarmctl.stack.compose import Json, Project, Source
from swarmctl.stack.convert import Stack, convert
from swarmctl.stack.plan import Stored, plan
from tests.harness.lab.compose import FIXTURES, is_compose_older, require_compose

FOLDER = FIXTURES / "compose"
MODEL = compose.parse_model((FOLDER / "everything.json").read_text())
ALL_KEYS = (FOLDER / "keys.txt").read_text().split()
CONTENTS: dict[tuple[str, str], bytes | str] = dict.fromkeys(
    [("secret", "token"), ("secret", "word"), ("config", "site"), ("config", "motto")], b"data"
)
# The loader reads these, and the specs cannot be made without those.
READ = {"name", *(f"{k}s.*.{s}" for k in ("config", "secret") for s in ("file", "environment"))}
REQUIRED = ("source", "target", "type")


def converted(model: Json, api_minor: int = 52) -> Stack:
    return convert(Project("all", model, CONTENTS), (1, api_minor))


def with_service(api_minor: int = 52, **service: Any) -> Stack:
    model = {"name": "all", "services": {"a": {"image": "busybox", **service}}}
    stack = converted(model | {"networks": {"default": {"name": "all_default"}}}, api_minor)
    check_stack(stack)
    return stack


def at(value: Any, path: str) -> Any:
    for step in path.split("/"):
        value = value[int(step) if isinstance(value, list) else step]
    return value


def holders(value: Any, steps: list[str]) -> Iterator[Json]:
    """Yield the objects that have the last of `steps` as a key."""
    if len(steps) == 1:
        yield from [value] if isinstance(value, dict) and steps[0] in value else []
    elif steps[0] == "*":
        for item in value.values() if isinstance(value, dict) else value or ():
            yield from holders(item, steps[1:])
    elif isinstance(value, dict):
        yield from holders(value.get(steps[0]), steps[1:])


def is_below(key: str, others: Any) -> bool:
    return any(f"{key}.".startswith(f"{other}.") for other in others)


def test_every_key_of_the_specification_is_decided() -> None:
    decided = {*keys.RESOLVED, *keys.CONVERTED, *keys.IGNORED, *keys.REFUSED}
    leaves = [key for key in ALL_KEYS if not any(each.startswith(f"{key}.") for each in ALL_KEYS)]
    assert [key for key in leaves if not is_below(key, decided)] == []
    assert decided - set(ALL_KEYS) == set()


@pytest.mark.parametrize("key", sorted(keys.CONVERTED - READ))
def test_a_converted_key_changes_the_result(key: str) -> None:
    model = copy.deepcopy(MODEL)
    *_, last = steps = key.split(".")
    for holder in holders(model, steps):
        if last in REQUIRED and isinstance(holder[last], str):
            holder[last] += "x"
        else:
            del holder[last]
    assert converted(model) != converted(MODEL)


@pytest.mark.parametrize("key", sorted({*keys.IGNORED, *keys.REFUSED, "services.*.of_tomorrow"}))
def test_any_other_key_is_reported_by_name(key: str) -> None:
    value: Any = "x"
    for step in reversed(key.split(".")):
        value = {step.replace("*", "a"): value}
    report = keys.Report()
    keys.check_keys(value, report)
    [line] = report.errors if key in keys.REFUSED else report.warnings
    assert line.startswith(key.replace("*", "a") + ": ")


CONTAINER = "TaskTemplate/ContainerSpec"


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (f"web/{CONTAINER}/Args", ["echo $HOME"]),
        (f"web/{CONTAINER}/Env", ['FORMAT={{"{{"}}.Title}}', "PRICE=5$", "SLOT={{.Task.Slot}}"]),
        (f"web/{CONTAINER}/Hosts", ["192.0.2.2 old", "::1 six"]),
        (f"web/{CONTAINER}/StopGracePeriod", 0),
        (f"web/{CONTAINER}/Mounts/3/BindOptions", {"CreateMountpoint": True}),
        (f"web/{CONTAINER}/Mounts/6/TmpfsOptions", {"SizeBytes": 128 << 20}),
        ("web/TaskTemplate/Resources/Limits/NanoCPUs", 290_000_000),
        ("web/TaskTemplate/Resources/SwapBytes", 32 << 20),
        ("web/TaskTemplate/RestartPolicy", {"Condition": "on-failure", "MaxAttempts": 3}),
        ("web/TaskTemplate/Networks/0/Aliases", ["site", "web", "front"]),
        ("web/Labels/swarmd.depends-on", "all_db:healthy,all_migrate:completed:optional"),
        ("db/TaskTemplate/Networks/0/Aliases", ["db", "database"]),
        ("migrate/Mode", {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2}}),
        ("migrate/TaskTemplate/RestartPolicy", {"Condition": "none"}),
        ("migrate/TaskTemplate/Resources/Limits", {"NanoCPUs": 500_000_000}),
        (f"migrate/{CONTAINER}/Mounts/0/ReadOnly", True),
        ("agent/TaskTemplate/Networks", [{"Target": "host"}]),
        ("agent/TaskTemplate/Placement/Constraints/0", "engine.labels.swarmd.allow.devices==true"),
    ],
)
def test_values_mean_what_they_mean_to_compose(path: str, expected: Any) -> None:
    assert at(converted(MODEL).services, path) == expected


def test_networks_and_files_of_the_stack() -> None:
    stack = converted(MODEL)
    assert stack.report.errors == []
    assert set(stack.networks) == {"all_back", "all_migrate_none"}
    assert stack.networks["all_migrate_none"]["Internal"]
    assert base64.b64decode(stack.files["config", "all_greeting"]["Data"]) == b"5$"
    ports = at(stack.services, "web/EndpointSpec/Ports")
    assert [port["TargetPort"] for port in ports] == [53, 80, 81, 9000]


def test_a_stack_may_have_a_name_that_compose_refuses() -> None:
    stack = convert(Project("All", MODEL, CONTENTS), (1, 52))
    assert at(stack.services, f"web/{CONTAINER}/Mounts/0/Source") == "All_data"
    assert "All_back" in stack.networks


@pytest.mark.parametrize(
    ("service", "error"),
    [
        ({"image": "", "build": {}}, "services.a.build: a swarm does not build images"),
        ({"image": "Capital"}, "services.a.image"),
        ({"network_mode": "service:b"}, "services.a.network_mode: tasks are placed one by one"),
        ({"pid": "container:b"}, "services.a.pid: tasks are placed one by one"),
        ({"devices": [{"source": "relative"}]}, "services.a.devices: invalid device"),
        ({"restart": "sometimes"}, "services.a.restart"),
        ({"mem_limit": "1024"}, "services.a.deploy.resources.limits.memory"),
        ({"tmpfs": ["/a", "/a"]}, "services.a.volumes: two mounts"),
        ({"tmpfs": ["/a:size=much"]}, "services.a: invalid size"),
        ({"deploy": {"placement": {"constraints": ["a = b"]}}}, "services.a.deploy.placement"),
        ({"deploy": {"endpoint_mode": "dnsrr"}, "ports": [{"target": 1}]}, "services.a.ports"),
    ],
)
def test_what_cannot_work_is_refused_by_name(service: Json, error: str) -> None:
    [line] = with_service(**service).report.errors
    assert line.startswith(error)


@pytest.mark.parametrize(
    ("network", "error"),
    [
        ({"enable_ipv6": True}, "remove `enable_ipv6`"),
        ({"driver": "bridge", "ipam": {"config": [{"subnet": "fd00::/64"}]}}, "IPv6 subnets"),
        ({"name": "meet.jitsi"}, "another one with `name:`"),
    ],
)
def test_a_network_that_managers_refuse_stops_the_plan(network: Json, error: str) -> None:
    services = {"a": {"image": "busybox", "networks": {"back": None}}}
    networks = {"back": {"name": "all_back"} | network}
    stack = converted({"name": "all", "services": services, "networks": networks})
    plan(stack, Stored())
    [line] = stack.report.errors
    assert error in line


@pytest.mark.parametrize("keys", [["meet.jitsi"], ["meet.jitsi", "meet-jitsi"]])
def test_a_network_with_a_dot_in_its_key_gets_a_valid_name(keys: list[str]) -> None:
    services = {"a": {"image": "busybox", "networks": dict.fromkeys(keys)}}
    networks = {key: {"name": f"all_{key}"} for key in keys}
    stack = converted({"name": "all", "services": services, "networks": networks})
    steps = plan(stack, Stored())
    assert [step.name for step in steps] == ["all_meet-jitsi", "all_a"]
    assert len(stack.report.errors) == len(keys) - 1, "two networks must not become one"


def test_a_key_that_the_api_version_lacks_is_named() -> None:
    [line] = with_service(41, oom_score_adj=5).report.warnings
    assert line.startswith("services.a.oom_score_adj: ignored: it needs API version 1.46")


@pytest.mark.parametrize("exists", [True, False])
def test_a_relative_bind_among_several_hosts_is_explained(exists: bool) -> None:
    project = replace(Project("all", MODEL, CONTENTS), relative_binds={"/var/www": exists})
    stack = convert(project, (1, 52))
    assert any("/var/www is a path of this machine" in line for line in stack.report.warnings)
    assert ("BindOptions" in at(stack.services, f"web/{CONTAINER}/Mounts/3")) != exists


# What older versions of Compose refuse or drop: a version that has it, a pattern for its text in
# everything.yaml, and its key in the recording.
NEWER_KEYS = [
    ((2, 40), r", labels: \{a: b\}(?=\}\}\n)", "services.web.volumes.*.volume.labels"),
    ((2, 40), r" recursive: disabled,", "services.web.volumes.*.bind.recursive"),
    ((2, 40), r", driver_opts: \{color: red\}", "services.web.networks.back.driver_opts"),
    ((2, 40), r"    gpus:\n.*\n.*\n", "services.agent.gpus"),
    ((2, 40), r"    credential_spec: \{config: account\}\n", "services.web.credential_spec"),
    ((2, 40), r"  account: .*\n", "configs.account"),
]


def test_the_recording_is_what_compose_says(tmp_path: Path) -> None:
    require_compose()
    text, recorded = (FOLDER / "everything.yaml").read_text(), copy.deepcopy(MODEL)
    for version, pattern, key in NEWER_KEYS:
        if is_compose_older(version):
            text = re.sub(pattern, "", text)
            *_, last = steps = key.split(".")
            [holder] = holders(recorded, steps)
            del holder[last]
    (tmp_path / "compose.yaml").write_text(text)
    model = compose.load(Source([str(tmp_path / "compose.yaml")])).model
    assert converted(model) == converted(recorded)


@pytest.mark.parametrize(
    ("volume", "creates"),
    [
        ("/srv:/srv", True),
        ("/srv:/srv:ro,rslave", True),
        ("{type: bind, source: /srv, target: /srv}", False),
        ("{type: bind, source: /srv, target: /srv, bind: {create_host_path: true}}", True),
        ("{type: bind, source: /srv, target: /srv, bind: {create_host_path: false}}", False),
    ],
)
def test_a_bind_creates_its_source_as_the_file_says(volume: str, creates: bool) -> None:
    require_compose()
    text = f"services:\n  a:\n    image: busybox\n    volumes:\n      - {volume}\n"
    model = compose.load(Source(["-"], stdin=text.encode()), "all").model
    mount = at(converted(model).services, f"a/{CONTAINER}/Mounts/0")
    assert mount.get("BindOptions", {}).get("CreateMountpoint", False) == creates


def test_files_and_variables_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require_compose()
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")
    (tmp_path / ".env").write_text("KEY='first$\nSECOND=line'\n")
    (tmp_path / "compose.yaml").write_text(
        "name: here\n"
        "services: {a: {image: busybox, volumes: ['./below:/a', '../gone:/b', '/etc:/c'],\n"
        "  secrets: [key, unset, lost]}}\n"
        "secrets: {key: {environment: KEY}, unset: {environment: NOT_SET}, lost: {file: lost}}\n"
    )
    project = compose.load(Source(), find_relative_binds=True)
    assert project.name == "here"
    assert project.contents == {
        ("secret", "key"): b"first$\nSECOND=line",
        ("secret", "unset"): "the variable NOT_SET is not set",
        ("secret", "lost"): f"cannot read {tmp_path}/lost: No such file or directory",
    }
    assert project.relative_binds == {f"{tmp_path}/below": True, f"{tmp_path.parent}/gone": False}


def test_without_the_program_the_error_says_what_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda *args, **kwargs: None)
    with pytest.raises(CliError, match=r'(?s)Install the package.*"docker stack deploy" works'):
        compose.load(Source())


@pytest.mark.parametrize(
    ("addresses", "label"),
    [
        ([""], None),
        (["0.0.0.0", "::"], None),
        (["", "127.0.0.1"], None),
        (["0.0.0.0"], "0.0.0.0:8080:80/tcp"),
        (["192.168.50.2", "[::1]"], "192.168.50.2:8080:80/tcp,[::1]:8080:80/tcp"),
    ],
)
def test_a_port_keeps_its_addresses(addresses: list[str], label: str | None) -> None:
    ports = [{"host_ip": address, "published": "8080", "target": 80} for address in addresses]
    spec = with_service(ports=ports).services["a"]
    template = spec["TaskTemplate"]
    assert [port["PublishedPort"] for port in spec["EndpointSpec"]["Ports"]] == [8080]
    assert template["ContainerSpec"]["Labels"].get("swarmd.port-addresses") == label
    constraint = "engine.labels.swarmd.port-addresses==true"
    assert (constraint in template["Placement"].get("Constraints", ())) == bool(label)


@pytest.mark.parametrize(("address", "is_limited"), [("0.0.0.0", False), ("127.0.0.1", True)])
def test_any_address_keeps_no_service_off_docker_engine_nodes(
    address: str, is_limited: bool
) -> None:
    service = {"image": "busybox", "ports": [{"host_ip": address, "published": "80", "target": 80}]}
    project = Project("all", {"name": "all", "services": {"a": service}})
    stack = convert(project, (1, 52), has_docker_nodes=True)
    placement = stack.services["a"]["TaskTemplate"]["Placement"]
    assert bool(placement.get("Constraints")) == is_limited
    assert ("includes IPv6" in str(stack.report.warnings)) != is_limited


@pytest.mark.parametrize(("mode", "is_refused"), [("ingress", True), ("host", False)])
def test_a_mesh_port_has_one_target(mode: str, is_refused: bool) -> None:
    ports = [
        {"host_ip": "192.168.50.3", "published": "8080", "target": 80},
        {"host_ip": "127.0.0.1", "published": "8080", "target": 81, "mode": mode},
    ]
    report = with_service(ports=ports).report
    assert ("8080/tcp leads to several container ports" in str(vars(report))) == is_refused


def test_services_are_told_of_volumes_that_another_service_mounts_with_theirs() -> None:
    def mounting(*names: str, **more: Any) -> Json:
        volumes = [{"type": "volume", "source": name, "target": f"/{name}"} for name in names]
        return {"image": "busybox", "volumes": volumes, **more}

    services = {
        "db": mounting("x"),
        "app": mounting("y"),
        "cache": mounting("z"),
        "backup": mounting("x", "y", deploy={"placement": {"constraints": ["node.id==n"]}}),
        "agent": mounting("x", "z", deploy={"mode": "global"}),
    }
    volumes = {name: {"name": f"all_{name}"} for name in "xyz"}
    specs = converted({"name": "all", "services": services, "volumes": volumes}).services
    labels = {key: spec["Labels"].get("swarmd.volume-group") for key, spec in specs.items()}
    assert labels == {"db": "all_y", "app": "all_x", "cache": None, "backup": None, "agent": None}
    told = {key: spec["Labels"].get("swarmd.volume-constraints") for key, spec in specs.items()}
    assert told == dict.fromkeys(specs) | {"db": "node.id==n", "app": "node.id==n"}
