"""Join tokens that expire, and the rule for the permanent ones."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from tests.cli.conftest import Run, recorded
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

NOW = 1_795_278_390.0  # 2026-11-21T16:26:30Z
TEXT = "SWMTKN-1-" + "d" * 50 + "-" + "s" * 25
RULE = "swarmd.permanent-tokens"


def a_token(**more: Any) -> dict[str, Any]:
    return {
        "ID": "t1",
        "CreatedAt": "2026-11-21T16:26:30Z",
        "ExpiresAt": "2026-11-21T17:26:30Z",
        "State": "valid",
        "Role": "worker",
        "Uses": 1,
        "Used": 0,
        "Description": "",
        **more,
    }


@pytest.fixture(autouse=True)
def moment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time", lambda: NOW)


def test_create_prints_the_commands_to_join_with(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("POST", "/swarmd/tokens", a_token(Token=TEXT, Warnings=["a Docker Engine leads"]))
    daemon.on("GET", "/info", {"Swarm": {"NodeID": "n1"}})
    daemon.on("GET", "/nodes/n1", {"ManagerStatus": {"Addr": "10.0.0.1:2377"}})
    ran = run("token", "create", "--label", "a=b", "--from", "10.0.0.0/8", "--ephemeral", "10m")
    assert ran.out == (
        "Join token t1 admits one worker and expires in about an hour.\n"
        "It is not shown again. Run one of these commands on the new node:\n\n"
        f"    swarmctl join --token {TEXT} 10.0.0.1:2377\n"
        f"    docker swarm join --token {TEXT} 10.0.0.1:2377\n\n"
    )
    assert ran.err == "WARNING: a Docker Engine leads\n"
    assert daemon.bodies() == [
        {
            "Role": "worker",
            "TTL": 3600 * 10**9,
            "Uses": 1,
            "Labels": {"a": "b"},
            "Availability": "",
            "Hostname": "",
            "Networks": ["10.0.0.0/8"],
            "Ephemeral": 600 * 10**9,
            "Description": "",
        }
    ]


@pytest.mark.parametrize(
    ("words", "out"),
    [(("-q",), TEXT), (("--format", "{{.ID}} {{.Token}}"), f"t1 {TEXT}")],
)
def test_scripts_get_the_token_alone(
    run: Run, daemon: FakeDaemon, words: tuple[str, ...], out: str
) -> None:
    daemon.on("POST", "/swarmd/tokens", a_token(Token=TEXT, Warnings=[]))
    assert run("token", "create", *words).out == out + "\n"


def test_ls_inspect_revoke_and_prune(run: Run, daemon: FakeDaemon) -> None:
    found = [
        a_token(),
        a_token(ID="t2", State="expired", ExpiresAt="2026-11-21T16:21:30Z", Used=1, Uses=0),
        a_token(ID="t3", ExpiresAt="0001-01-01T00:00:00Z", Description="racks"),
    ]
    daemon.on("GET", "/swarmd/tokens", {"Tokens": found, "Warnings": []})
    assert run("token", "ls").out == (
        "ID        ROLE      STATE     EXPIRES            NODES     DESCRIPTION\n"
        "t1        worker    valid     in about an hour   0/1       \n"
        "t2        worker    expired   5 minutes ago      1/-       \n"
        "t3        worker    valid     never              0/1       racks\n"
    )
    assert run("token", "ls", "-q").out == "t1\nt2\nt3\n"
    daemon.on("GET", "/swarmd/tokens/t1", found[0])
    assert json.loads(run("token", "inspect", "t1").out) == [found[0]]
    assert run("token", "inspect", "-f", "{{.State}}", "t1").out == "valid\n"
    for id in ("t1", "t2"):
        daemon.on("DELETE", f"/swarmd/tokens/{id}", Reply(status=204))
    assert run("token", "revoke", "t1").out == "t1\n"
    assert run("token", "prune").out == "t2\n"


def test_a_stock_engine_has_no_such_tokens(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("POST", "/swarmd/tokens", Reply.error(404, "page not found"))
    ran = run("token", "create")
    assert ran.err == "this daemon cannot create join tokens that expire: only swarmd can\n"


def a_swarm(rule: str = "") -> dict[str, Any]:
    return {
        "Version": {"Index": 7},
        "Spec": {
            "Labels": {RULE: rule} if rule else None,
            "EncryptionConfig": {"AutoLockManagers": False},
        },
        "JoinTokens": {"Worker": TEXT, "Manager": TEXT},
    }


def test_permanent_tokens_are_turned_off_and_replaced(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarm", a_swarm())
    daemon.on("GET", "/swarmd/tokens", {"Tokens": [], "Warnings": []})
    daemon.on("POST", "/swarm/update", Reply())
    assert run("update", "--permanent-tokens", "deny").out == "Swarm updated.\n"
    (asked,) = [one for one in daemon.requests if one.method == "POST"]
    assert "rotateWorkerToken=true" in asked.target and "rotateManagerToken=true" in asked.target
    assert asked.body["Labels"] == {RULE: "deny"}


def test_a_permanent_token_is_shown_with_a_warning(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarm", a_swarm("warn"))
    daemon.on("GET", "/info", {"Swarm": {"NodeID": "n1"}})
    daemon.on("GET", "/nodes/n1", {"ManagerStatus": {"Addr": "10.0.0.1:2377"}})
    ran = run("join-token", "worker")
    assert f"swarmctl join --token {TEXT} 10.0.0.1:2377" in ran.out
    assert ran.err.startswith("WARNING: this token never expires")


@pytest.mark.parametrize("tokens", [[a_token()], []])
def test_info_says_that_no_node_can_join_now(
    run: Run, daemon: FakeDaemon, tokens: list[dict[str, Any]]
) -> None:
    section = recorded("rest/info-swarm-section.json")["two_managers"]
    daemon.on("GET", "/info", {"Swarm": section})
    daemon.on("GET", "/version", {"Components": [{"Name": "swarmd"}]})
    daemon.on("GET", "/swarmd/tokens", {"Tokens": tokens, "Warnings": ["a Docker Engine leads"]})
    assert run("info").err == "WARNING: a Docker Engine leads\n" * len(tokens)


def test_join_token_says_what_holds_for_permanent_tokens(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarm", a_swarm("deny"))
    ran = run("join-token", "-q", "worker")
    assert (ran.out, ran.exit) == ("", 1)
    assert ran.err == (
        "the permanent join tokens of this swarm are turned off: "
        "use 'swarmctl token create --role worker'\n"
    )


def test_node_ls_says_why_a_node_was_refused(run: Run, daemon: FakeDaemon) -> None:
    reason = 'join token is not valid for the host name "db-1", only for web-*'
    refused = {"State": "down", "Addr": "10.0.0.9", "Message": reason}
    # These two only have certificates, and a change of the leader or the time has passed.
    moved = {"State": "unknown", "Message": 'Node moved to "unknown" state'}
    silent = {"State": "down", "Message": "heartbeat failure"}
    nodes = [
        {
            "ID": f"n{number}",
            "Spec": {"Availability": "active"},
            "Description": {},
            "Status": status,
        }
        for number, status in enumerate((refused, moved, silent))
    ]
    daemon.on("GET", "/nodes", nodes)
    daemon.on("GET", "/info", {"Swarm": {"NodeID": "n9"}})
    assert run("node", "ls").err == f"WARNING: node n0: {reason}\n"
    assert run("node", "ls", "-q").err == ""
