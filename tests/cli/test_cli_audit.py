"""`audit`, and the reminder to rotate the permanent join tokens."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from swarmctl.commands import audit
from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

NOW = 1_795_278_390.0  # 2026-11-21T16:26:30Z


def an_entry(number: int, **more: Any) -> dict[str, Any]:
    return {
        "Number": number,
        "Time": "2026-11-21T16:26:30Z",
        "Action": "node-join",
        "Result": "ok",
        "Node": "",
        "Detail": "",
        "By": "",
        "Address": "",
        "Hash": f"hash{number}",
        **more,
    }


LOG = [
    an_entry(1, Node="w1", Detail="as worker with token t1", Address="10.0.0.7"),
    an_entry(2, Result="refused", Detail="expired t1\x1b", Address="10.0.0.8"),
]


def test_entries_are_lines(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/audit", {"Entries": LOG, "Problems": ["entry 3 was changed"]})
    ran = run("audit")
    assert ran.out == (
        "2026-11-21T16:26:30Z node-join w1 as worker with token t1 (address=10.0.0.7)\n"
        "2026-11-21T16:26:30Z node-join refused expired t1\\x1b (address=10.0.0.8)\n"
    )
    assert ran.err == "WARNING: the audit log was changed: entry 3 was changed\n"
    assert run("audit", "--format", "{{.Number}} {{.Result}}").out == "1 ok\n2 refused\n"


def test_a_host_name_cannot_add_lines(run: Run, daemon: FakeDaemon) -> None:
    entry = an_entry(1, Detail="host w\n2026 node-remove")
    daemon.on("GET", "/swarmd/audit", {"Entries": [entry], "Problems": []})
    shown = run("audit", "--format", "{{.Number}} {{.Detail}}").out
    assert shown == "1 host w\\n2026 node-remove\n"
    assert json.loads(run("audit", "--format", "json").out) == entry, "JSON has its own escapes"


def test_follow_asks_for_what_is_new(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    for after, entries in (0, LOG), (2, []), (2, [an_entry(3)]):
        daemon.on("GET", f"/swarmd/audit?after={after}", {"Entries": entries, "Problems": []})

    def wait(seconds: float) -> None:
        if "/swarmd/audit?after=3" in daemon.asked()[-1]:
            raise KeyboardInterrupt

    daemon.on("GET", "/swarmd/audit?after=3", {"Entries": [], "Problems": []})
    monkeypatch.setattr(audit.time, "sleep", wait)
    ran = run("audit", "-f", "--format", "{{.Number}}")
    assert (ran.exit, ran.out) == (130, "1\n2\n3\n")


def test_verify(run: Run, daemon: FakeDaemon) -> None:
    whole: dict[str, Any] = {"Entries": LOG, "Problems": []}
    daemon.on("GET", "/swarmd/audit", whole, {**whole, "Problems": ["entry 3 is missing"]})
    ran = run("audit", "--verify")
    assert (ran.exit, ran.out) == (
        0,
        "2 entries since 2026-11-21T16:26:30Z, none changed or missing.\n"
        "Entry 2 has the hash hash2\n",
    )
    ran = run("audit", "--verify")
    assert (ran.exit, ran.out) == (1, "")
    assert ran.err == "The audit log was changed:\nentry 3 is missing\n"


def test_verify_warns_of_a_gap(run: Run, daemon: FakeDaemon) -> None:
    gap = {**LOG[1], "Action": "log-gap", "Time": "2026-11-22T08:00:00Z"}
    daemon.on("GET", "/swarmd/audit", {"Entries": [LOG[0], gap], "Problems": []})
    ran = run("audit", "--verify")
    assert (ran.exit, ran.err) == (
        0,
        "WARNING: this manager may have missed changes before 2026-11-22T08:00:00Z (entry 2): "
        "ask another manager for them\n",
    )


def test_a_stock_engine_keeps_none(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/audit", Reply.error(404, "page not found"))
    assert run("audit").err == "this daemon cannot keep an audit log: only swarmd can\n"


@pytest.mark.parametrize(
    ("labels", "roles"),
    [
        ({}, ["manager"]),
        ({"swarmd.token-rotation-interval": "24h0m0s"}, ["manager", "worker"]),
        ({"swarmd.token-rotation-interval": "0s"}, []),
        ({"swarmd.permanent-tokens": "deny"}, []),
    ],
)
def test_info_reminds_to_rotate_old_tokens(
    run: Run,
    daemon: FakeDaemon,
    monkeypatch: pytest.MonkeyPatch,
    labels: dict[str, str],
    roles: list[str],
) -> None:
    monkeypatch.setattr(time, "time", lambda: NOW)
    since = {"worker": "2026-10-21T16:26:30Z", "manager": "2026-01-21T16:26:30Z"}
    daemon.on("GET", "/swarmd/tokens", {"Tokens": [], "PermanentSince": since, "Warnings": []})
    daemon.on("GET", "/version", {"Components": [{"Name": "swarmd"}]})
    daemon.on("GET", "/nodes", [])
    cluster = {"ID": "c", "Spec": {"Labels": labels}}
    swarm = {"LocalNodeState": "active", "ControlAvailable": True, "Managers": 1}
    daemon.on("GET", "/info", {"Swarm": {**swarm, "Cluster": cluster}})
    warned = run("info").err.splitlines()
    assert [line.split()[5] for line in warned] == [f"{role}s" for role in roles]
    if roles:
        assert warned[0] == (
            "WARNING: the join token for managers was last changed 10 months ago or earlier; "
            "'swarmctl join-token --rotate manager' replaces it"
        )


def test_the_interval_is_a_setting_of_the_swarm(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/tokens", {"Tokens": [], "Warnings": []})
    spec = {"Labels": {"a": "b"}, "EncryptionConfig": {"AutoLockManagers": False}}
    daemon.on("GET", "/swarm", {"Version": {"Index": 3}, "Spec": spec})
    daemon.on("POST", "/swarm/update", Reply())
    assert run("update", "--token-rotation-interval", "720h").out == "Swarm updated.\n"
    (body,) = daemon.bodies()
    assert body["Labels"] == {"a": "b", "swarmd.token-rotation-interval": "720h0m0s"}
