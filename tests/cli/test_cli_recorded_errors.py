"""Every recorded error of our commands: same text, same exit code."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.cli.conftest import Run, check_error, recorded
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply, sort_query

ROWS = {row["name"]: row for row in recorded("cli/errors.json") if row["args"][1] != "stack"}
STATES = {
    "unlock-nosw": "inactive",
    "unlock-notlocked": "active",
    "unlock-worker": "active",
    "locked-unlock-bad": "locked",
    "locked-unlock-malformed": "locked",
}


def friendly(daemon: FakeDaemon, row: dict[str, Any]) -> None:
    """Set replies for the calls that succeeded before the refused one."""
    words = row["args"]
    failing = (row.get("http") or [["", "", 0, ""]])[0][1]
    parts = urlsplit(failing)
    index = int(parse_qs(parts.query).get("version", ["1"])[0])
    role = "manager" if "demote" in words else "worker"
    node = {
        "ID": parts.path.split("/")[3] if "/nodes/" in parts.path else "n",
        "Version": {"Index": index},
        "Spec": {"Labels": {}, "Role": role, "Availability": "active"},
    }
    daemon.on("GET", f"/nodes/{words[-1]}", node)
    for network in {words[-1], "ingress"}:
        found = {"Name": network, "Id": network, "Ingress": False}
        daemon.on("GET", f"/networks/{network}", found)
    service = {**node, "ID": parts.path.split("/")[3] if "/services/" in parts.path else "s"}
    service["Spec"] = {"TaskTemplate": {"ContainerSpec": {"Image": "bb:1"}}}
    daemon.on("GET", f"/services/{words[-1]}", service)
    for kind in ("secrets", "configs", "services"):
        daemon.on("GET", f"/{kind}", [])
    state = STATES.get(row["name"], "active")
    daemon.on("GET", "/info", {"Swarm": {"LocalNodeState": state, "NodeID": "n"}})
    spec = {"EncryptionConfig": {"AutoLockManagers": False}}
    daemon.on("GET", "/swarm", {"Version": {"Index": 1}, "Spec": spec})
    daemon.on("GET", "/swarm/unlockkey", {"UnlockKey": ""})


# Commands that were refused although no call failed. They made other calls before.
ASKING = ("unlock", "svc-config", "svc-secret", "svc-ps-nf")


@pytest.mark.parametrize("name", sorted(ROWS))
def test_recorded_error(
    run: Run, daemon: FakeDaemon, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = ROWS[name]
    monkeypatch.chdir(tmp_path)
    for file in ("sec.txt", "big.bin", "big2.bin", "empty.txt"):
        (tmp_path / file).write_text("" if file == "empty.txt" else "data")
    calls = row.get("http") or []
    for method, path, status, message in calls:
        daemon.on(method, path.removeprefix("/v1.41"), Reply.error(status, message))
    friendly(daemon, row)
    ran = run(*row["args"][1:], stdin="SWMKEY-1-wrong\n")
    check_error(ran.err, row["stderr"])
    assert ran.exit == row["exit"]
    assert ran.out == row.get("stdout", "")
    asked = daemon.asked()
    for method, path, _, _ in calls:
        assert f"{method} {sort_query(path)}" in asked
    if not calls and not name.startswith(ASKING):
        assert not asked


def test_all_rows_are_there() -> None:
    assert len(ROWS) > 110
