"""`audit`, and the reminder to rotate the permanent join tokens."""

from __future__ import annotations

import json
import time
from typing import Any

import msgspec
import pytest

from swarmctl.commands import audit
from swarmd.cluster.audit import Record
from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

NOW = 1_795_278_390.0  # 2026-11-21T16:26:30Z


def an_entry(number: int, **more: Any) -> dict[str, Any]:
    record = Record(number, "2026-11-21T16:26:30Z", "node-join", "ok", id=f"id{number}")
    return {**msgspec.to_builtins(record), **more}


def response(*entries: dict[str, Any], **more: Any) -> dict[str, Any]:
    empty = {"Truncated": False, "Cursor": "0", "Logs": [], "Problems": [], "Warnings": []}
    return {"Entries": entries, **empty, **more}


LOG = [
    an_entry(1, ObjectID="w1", Detail="as worker with token t1", Address="10.0.0.7"),
    an_entry(2, Result="refused", Detail="expired t1\x1b", Address="10.0.0.8"),
]


def test_entries_are_lines(run: Run, daemon: FakeDaemon) -> None:
    names = {"ObjectID": "s1", "ObjectName": "web", "User": "vic", "Source": "m1"}
    request = an_entry(3, Action="service-remove", Result="refused", Status=403, **names)
    found = response(*LOG, request, Problems=["entry 3 was changed"], Warnings=["m2 is away"])
    daemon.on("GET", "/swarmd/audit", found)
    ran = run("audit")
    assert ran.out == (
        "2026-11-21T16:26:30Z node-join w1 as worker with token t1 (address=10.0.0.7)\n"
        "2026-11-21T16:26:30Z node-join refused expired t1\\x1b (address=10.0.0.8)\n"
        "2026-11-21T16:26:30Z service-remove refused web (id=s1, status=403, user=vic, on=m1)\n"
    )
    assert ran.err == (
        "WARNING: the audit log was changed: entry 3 was changed\nWARNING: m2 is away\n"
    )
    assert run("audit", "--format", "{{.Number}} {{.Result}}").out == "1 ok\n2 refused\n3 refused\n"


def test_a_host_name_cannot_add_lines(run: Run, daemon: FakeDaemon) -> None:
    entry = an_entry(1, Detail="host w\n2026 node-remove")
    daemon.on("GET", "/swarmd/audit", response(entry))
    shown = run("audit", "--format", "{{.Number}} {{.Detail}}").out
    assert shown == "1 host w\\n2026 node-remove\n"
    assert json.loads(run("audit", "--format", "json").out) == entry, "JSON has its own escapes"


def test_a_name_cannot_pass_for_other_fields_or_control_the_terminal(
    run: Run, daemon: FakeDaemon
) -> None:
    entry = an_entry(1, ObjectName="a (user=bob)\x9b\u202e", Detail="(user=bob)", User="eve")
    daemon.on("GET", "/swarmd/audit", response(entry))
    assert run("audit").out.endswith(" 'a (user=bob)\\x9b\\u202e' '(user=bob)' (user=eve)\n")
    shown = run("audit", "--format", "json").out
    assert shown.rstrip("\n").isprintable() and json.loads(shown) == entry


def test_filters_go_to_the_daemon(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "time", lambda: 1000.0)
    daemon.on("GET", "/swarmd/audit", response(Truncated=True))
    ran = run("audit", "--user", "vic", "--object", "web", "--since", "1m", "--until", "990")
    assert daemon.asked()[-1].endswith(
        "?limit=1000&object=web&since=940&until=990&user=vic&verify=true"
    )
    assert "--tail all" in ran.err
    assert "give a number" in run("audit", "--tail", "some").err


def test_all_entries_come_in_pages_and_each_once(run: Run, daemon: FakeDaemon) -> None:
    early = an_entry(3, Time="2026-11-21T16:26:29.5Z")
    first = response(*LOG, Truncated=True, Cursor="a")
    daemon.on("GET", "/swarmd/audit?after=0&verify=true", first)
    daemon.on("GET", "/swarmd/audit?after=a", response(early, an_entry(1, User="alice")))
    assert run("audit", "-n", "all", "--format", "{{.Number}}{{.User}}").out == "3\n1alice\n2\n"


def test_follow_prints_what_is_new_once_and_with_its_user(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon.on("GET", "/swarmd/audit", response(*LOG, Cursor="a", Warnings=["m2 is away"]))
    second = response(LOG[0], an_entry(3), an_entry(4), Cursor="b", Warnings=["m2 is away"])
    daemon.on("GET", "/swarmd/audit?after=a", second)
    daemon.on("GET", "/swarmd/audit?after=b", response(an_entry(3, User="alice"), Cursor="c"))

    def wait(seconds: float) -> None:
        if "after=b" in daemon.asked()[-1]:
            raise KeyboardInterrupt

    monkeypatch.setattr(audit.time, "sleep", wait)
    ran = run("audit", "-f", "--format", "{{.Number}}{{.User}}")
    assert (ran.exit, ran.out) == (130, "1\n2\n3alice\n4\n")
    assert ran.err.count("m2 is away") == 1


CHECKED = {"Source": "m1", "Log": "swarm", "First": 1, "Last": 2, "Hash": "hash2", "Gaps": []}


def test_verify(run: Run, daemon: FakeDaemon) -> None:
    whole = response(Logs=[CHECKED])
    daemon.on("GET", "/swarmd/audit", whole, {**whole, "Problems": ["entry 3 is missing"]})
    ran = run("audit", "--verify")
    assert (ran.exit, ran.out) == (
        0,
        "2 entries, none changed or missing.\nm1, swarm log: entry 2 has the hash hash2\n",
    )
    ran = run("audit", "--verify")
    assert (ran.exit, ran.out) == (1, "")
    assert ran.err == "The audit log was changed:\nentry 3 is missing\n"


def test_verify_warns_of_a_gap(run: Run, daemon: FakeDaemon) -> None:
    daemon.on(
        "GET", "/swarmd/audit", response(Logs=[{**CHECKED, "Gaps": ["2026-11-22T08:00:00Z"]}])
    )
    ran = run("audit", "--verify")
    assert (ran.exit, ran.err) == (
        0,
        "WARNING: m1, swarm log: it may have missed changes before 2026-11-22T08:00:00Z\n",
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
