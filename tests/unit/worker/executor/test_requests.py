"""Translation of a task's spec into engine requests, and of engine answers into task states."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.worker.engine.container import create_request, security, unsupported, volume_requests
from swarmd.worker.executor import Health, Phase
from swarmd.worker.executor.logs import LogReader
from swarmd.worker.executor.status import container_of


def test_a_spec_becomes_a_request() -> None:
    task = api.Task(id="t", service_id="s", node_id="n", slot=2)
    task.service_annotations.name = "web"
    task.log_driver.name = "journald"
    task.spec.resources.limits.nano_cpus = 500_000_000
    task.endpoint.ports.add(target_port=80, published_port=8080, publish_mode="HOST")
    task.endpoint.ports.add(target_port=53, protocol="UDP", publish_mode="HOST")
    task.endpoint.ports.add(target_port=81, published_port=81)
    gpu = api.NamedGenericResource(kind="gpu", value="u1")
    task.assigned_generic_resources.add(named_resource_spec=gpu)
    task.assigned_generic_resources.add(
        named_resource_spec=api.NamedGenericResource(kind="gpu", value="u2")
    )
    host = task.networks.add().network
    host.spec.annotations.name = "host"
    host.spec.annotations.labels["com.docker.swarm.predefined"] = "true"
    spec = api.ContainerSpec(image="box", command=["a"], args=["b"], hosts=["1.2.3.4 peer alias"])
    spec.labels["com.docker.swarm.task.id"] = "forged"
    spec.stop_grace_period.seconds = 7
    spec.healthcheck.interval.nanos = 5
    spec.mounts.add(type="BIND", source="/a", target="/b", readonly=True)
    spec.mounts.add(type="TMPFS", target="/c").tmpfs_options.options = '[["noexec"],["a","b"]]'
    driver = api.Driver(name="local", options={"o": "x"})
    spec.mounts.add(type="VOLUME", source="v", target="/d").volume_options.driver_config.CopyFrom(
        driver
    )
    body = create_request(task, spec, [])
    assert (body["Entrypoint"], body["Cmd"], body["StopTimeout"]) == (["a"], ["b"], 7)
    assert body["Env"] == ["DOCKER_RESOURCE_GPU=u1,u2"]
    assert body["Labels"]["com.docker.swarm.task.id"] == "t"
    assert body["Labels"]["com.docker.swarm.task.name"] == "web.2.t"
    assert body["Healthcheck"]["Interval"] == 5
    assert body["ExposedPorts"] == {"80/tcp": {}, "53/udp": {}}
    config = body["HostConfig"]
    assert config["PortBindings"] == {
        "80/tcp": [{"HostPort": "8080"}],
        "53/udp": [{"HostPort": ""}],
    }
    assert config["NanoCpus"] == 500_000_000
    assert config["ExtraHosts"] == ["peer:1.2.3.4", "alias:1.2.3.4"]
    assert config["LogConfig"] == {"Type": "journald", "Config": {}}
    bind, tmpfs, volume = config["Mounts"]
    assert bind == {"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True}
    assert tmpfs["TmpfsOptions"]["Options"] == [["noexec"], ["a", "b"]]
    assert volume["VolumeOptions"]["DriverConfig"] == {"Name": "local", "Options": {"o": "x"}}
    assert tmpfs["TmpfsOptions"]["Mode"] == 0o1777, "Podman would take 0 literally"
    [made] = volume_requests(spec)
    assert made == {"Name": "v", "Labels": {}, "Driver": "local", "DriverOpts": {"o": "x"}}
    assert unsupported(task) == "this node runs containers only"  # no runtime given


def test_privileges_become_security_options() -> None:
    privileges = api.Privileges(no_new_privileges=True)
    privileges.selinux_context.user = "u"
    privileges.selinux_context.level = "l"
    privileges.seccomp.mode = api.Privileges.SeccompOpts.CUSTOM
    privileges.seccomp.profile = b"{}"
    privileges.apparmor.mode = api.Privileges.AppArmorOpts.DISABLED
    assert security(privileges) == [
        *("label=user:u", "label=level:l", "seccomp={}"),
        *("apparmor=unconfined", "no-new-privileges=true"),
    ]
    assert security(api.Privileges()) == []


CHECKED = {"Healthcheck": {"Test": ["CMD", "x"]}}
UNHEALTHY = {"Health": {"Status": "unhealthy"}}


@pytest.mark.parametrize(
    ("status", "config", "more", "phase", "health"),
    [
        ("created", {}, {}, Phase.CREATED, Health.UNCHECKED),
        ("running", {}, {}, Phase.RUNNING, Health.UNCHECKED),
        ("paused", {}, {}, Phase.RUNNING, Health.UNCHECKED),
        ("exited", {}, {}, Phase.ENDED, Health.UNCHECKED),
        ("running", CHECKED, {"Health": {"Status": "starting"}}, Phase.RUNNING, Health.PENDING),
        ("running", CHECKED, UNHEALTHY, Phase.RUNNING, Health.UNHEALTHY),
        ("exited", CHECKED, UNHEALTHY, Phase.ENDED, Health.PENDING),  # as for all ended ones
        ("running", {"Healthcheck": {"Test": ["NONE"]}}, {}, Phase.RUNNING, Health.UNCHECKED),
    ],
)
def test_an_inspection_is_read(status, config, more, phase, health) -> None:
    seen = container_of({"Id": "c", "Config": config, "State": {"Status": status, **more}})
    assert (seen.phase, seen.health) == (phase, health)


def test_published_ports_are_told_once_for_both_address_families() -> None:
    both = [{"HostIp": "0.0.0.0", "HostPort": "32768"}, {"HostIp": "::", "HostPort": "32768"}]
    info = {"NetworkSettings": {"Ports": {"80/tcp": both, "81/tcp": None}}}
    [port] = container_of(info).ports
    assert (port.target_port, port.published_port) == (80, 32768)


def test_a_log_stream_is_read_whatever_its_pieces() -> None:
    frames = b""
    for text in (b"2023-11-14T22:10:00.1Z  one\n", b"2023-11-14T22:10:00.1Z  two\n"):
        frames += b"\x02\0\0\0" + len(text).to_bytes(4, "big") + text
    for size in (1, 7, 1000):
        reader = LogReader(api.LogContext(), terminal=False)
        pieces = [frames[start : start + size] for start in range(0, len(frames), size)]
        lines = [line.data for piece in pieces for b in reader.feed(piece) for line in b.messages]
        assert lines == [b"one\n", b"two\n"]
    terminal = LogReader(api.LogContext(), terminal=True)
    assert list(terminal.feed(b"2023-11-14T22:10:00.1Z  $ ")) == []
    assert [line.data for batch in terminal.rest() for line in batch.messages] == [b"$ "]
    batches = LogReader(api.LogContext(), terminal=False).feed(frames + b"HTTP/1.1 200 OK")
    assert len(next(batches).messages) == 2
    with pytest.raises(ValueError, match="cannot be read"):
        next(batches)
