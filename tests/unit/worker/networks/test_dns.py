"""The resolv.conf of a task, and what is reported when the helper cannot enter a container."""

from __future__ import annotations

import fcntl
import signal
from contextlib import nullcontext
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web

from swarmd.dataplane.dns.resolvconf import ResolvConf
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.dialect import Dialect
from swarmd.worker.networks.containerrules import ContainerRules
from swarmd.worker.networks.dns import ContainerDns
from swarmd.worker.networks.inspection import Inspection, RunState
from swarmd.worker.networks.networks import LocalEndpoint
from swarmd.worker.networks.resolvfiles import ResolvFiles

GATEWAY = IPv4Address("10.0.1.1")
STATES = {
    "running": {"Running": True},
    "ended": {"Running": False},
    "restarting": {"Running": True, "Restarting": True},
    "running again": {"Running": True, "StartedAt": "2026-01-01T00:00:00Z"},
}


@pytest.mark.parametrize("state", [*STATES, "removed"])
async def test_a_failed_helper_matters_only_if_the_container_still_runs(
    place: Path, state: str
) -> None:
    """The container of a short `docker run --rm` is gone before the helper has started."""

    async def respond(request: web.Request) -> web.Response:
        if request.path.endswith("/_ping"):
            return web.Response(text="OK", headers={"Api-Version": "1.45"})
        if not request.path.endswith("/containers/c1/json"):
            return web.json_response({"message": "the helper fails"}, status=500)
        if state == "removed":
            return web.json_response({"message": "No such container: c1"}, status=404)
        return web.json_response({"Id": "c1", "Name": "/one", "State": STATES[state]})

    runner, path = web.ServerRunner(web.Server(respond)), str(place / "engine.sock")
    await runner.setup()
    try:
        await web.UnixSite(runner, path).start()
        dns = ContainerDns(EngineConnector(lambda: path), ResolvFiles(place))
        container = Inspection("c1", "one", RunState.RUNNING)
        failure = pytest.raises(HTTPError, match="one lacks names")
        with failure if state == "running" else nullcontext():
            await dns.apply("c1", container, ContainerRules(GATEWAY))
    finally:
        await runner.cleanup()


async def host_config(directory: Path, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the HostConfig of the task t1, on an engine that has DNS settings of its own."""
    dns = ContainerDns(
        Mock(dialect=AsyncMock(return_value=Dialect((1, 45)))), ResolvFiles(directory)
    )
    endpoints = [LocalEndpoint("back", interface=Mock(gateway=GATEWAY))]
    defaults = ResolvConf(search=("engine.test",), options=("edns0",))
    host = {"Mounts": [], "ReadonlyRootfs": False} | fields
    return await dns.with_resolver(host, endpoints, defaults, "t1")


@pytest.mark.parametrize(
    ("fields", "lines"),
    [
        ({}, ["search engine.test", "options edns0 ndots:0"]),
        ({"DnsSearch": ["."], "DnsOptions": ["rotate"]}, ["options rotate ndots:0"]),
        ({"DnsSearch": ["a", "b"], "DnsOptions": ["ndots:2"]}, ["search a b", "options ndots:2"]),
    ],
)
async def test_the_dns_options_of_a_task_win(
    tmp_path: Path, fields: dict[str, Any], lines: list[str]
) -> None:
    host = await host_config(tmp_path, fields)
    [mount] = host["Mounts"]
    file = tmp_path / "t1"
    assert mount["Source"] == str(file)
    assert file.read_text().splitlines()[1:] == ["nameserver 10.0.1.1", *lines]
    assert "ndots:2" not in host.get("DnsOptions", ()), "127.0.0.11 would forward no short name"


@pytest.mark.parametrize(
    "fields", [{"Mounts": [{"Target": "/etc//resolv.conf"}]}, {"Binds": ["/a:/etc/resolv.conf:ro"]}]
)
async def test_the_mount_of_a_task_wins(tmp_path: Path, fields: dict[str, Any]) -> None:
    assert (await host_config(tmp_path, fields))["Mounts"] == fields.get("Mounts", [])


async def test_a_task_starts_although_its_file_cannot_be_written(tmp_path: Path) -> None:
    host = await host_config(tmp_path / "missing/resolv", {})
    assert (host["Mounts"], host["Dns"]) == ([], ["10.0.1.1"])


def test_a_change_of_the_server_keeps_what_the_task_has_written(tmp_path: Path) -> None:
    files, path = ResolvFiles(tmp_path), tmp_path / "t1"
    files.write("t1", GATEWAY, ResolvConf())
    task = Inspection("c1", "t", RunState.RUNNING, dns_servers=("10.0.1.1",), resolv_conf=str(path))
    path.write_text(path.read_text() + "search added\n")
    files.choose_server(task, direct=False)
    assert ResolvConf.parse(path.read_text()) == ResolvConf(("127.0.0.11",), ("added",))
    path.write_text("nameserver 127.0.0.11\n")
    files.choose_server(task, direct=True)
    assert path.read_text() == "nameserver 127.0.0.11\n"


def test_a_lease_on_the_file_is_not_waited_for(tmp_path: Path) -> None:
    files, path = ResolvFiles(tmp_path), tmp_path / "t1"
    files.write("t1", GATEWAY, ResolvConf())
    task = Inspection("c1", "t", RunState.RUNNING, dns_servers=("10.0.1.1",), resolv_conf=str(path))
    with path.open() as held:
        fcntl.fcntl(held, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored, unlike SIGIO
        fcntl.fcntl(held, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        files.choose_server(task, direct=False)
        assert "10.0.1.1" in held.read()
