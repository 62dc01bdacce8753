"""What the command line says about nodes that run swarmd."""

from __future__ import annotations

import json
from typing import Any

from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon

INFO = {"Swarm": {"NodeID": "", "ControlAvailable": False}}


def a_node(name: str, **engine: Any) -> dict[str, Any]:
    return {"ID": name, "Spec": {}, "Description": {"Hostname": name, "Engine": engine}}


OURS = a_node("ours", Labels={"swarmd.version": "1.2.3"})


def test_the_version_is_listed_only_on_request(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/nodes", [OURS, a_node("stock", EngineVersion="28.2.2")])
    daemon.on("GET", "/info", INFO)
    assert "1.2.3" not in run("node", "ls").out + run("node", "ls", "--format", "json").out
    head, ours, stock = run("node", "ls", "--swarmd").out.splitlines()
    assert ours.index("1.2.3") == head.index("SWARMD VERSION") >= len(stock.rstrip())
    assert run("node", "ls", "--format", "{{.SwarmdVersion}}").out == "1.2.3\n\n"
    first = run("node", "ls", "--swarmd", "--format", "json").out.splitlines()[0]
    assert json.loads(first)["SwarmdVersion"] == "1.2.3"


def test_join_prints_the_daemons_warnings(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("POST", "/swarm/join", {"Warnings": ["drained"]}).on("GET", "/info", INFO)
    ran = run("join", "--token", "t", "m:2377")
    assert (ran.out, ran.err) == ("This node joined a swarm as a worker.\n", "WARNING: drained\n")


def test_init_says_that_the_node_has_no_engine(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("POST", "/swarm/init", "ours").on("GET", "/nodes/ours", OURS).on("GET", "/swarm", {})
    daemon.on("GET", "/info", INFO)
    assert "no usable container engine" in run("init").err


def test_a_command_of_docker_gets_a_hint_how_to_reach_swarmd(run: Run) -> None:
    assert "docker -H unix:///run/swarmd/swarmd.sock" in run("exec", "c", "sh").err
