"""The audit log of a manager: its entries, also after restarts and crashes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.errors import InvalidArgument
from swarmd.cluster.audit import Entry, chain, decode, problems, unchanged_since
from swarmd.cluster.model.defaults import first_node
from swarmd.cluster.store import Store
from swarmd.manager.audit import auditlog
from swarmd.manager.audit import files as auditfiles
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.audit.files import AuditFiles
from swarmd.manager.audit.ratelimit import EntryRate
from swarmd.manager.caserver import CAServer, NodeCA, rejections
from swarmd.transport.rpc.peer import Peer
from tests.harness.ca.ca_kit import CLUSTER_ID, World, report
from tests.harness.virtual import run_virtual
from tests.harness.waiting import eventually

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def following(directory: Path, world: World, started: bool = True) -> AsyncIterator[AuditLog]:
    committer = world.committer
    audit = AuditLog(
        directory, world.store, lambda: committer.index - 1, committer.clock, lambda: started
    )
    async with Tasks() as tasks:
        ready = asyncio.Event()
        tasks.spawn(audit.run(ready), "audit")
        await ready.wait()
        yield audit


def entries(directory: Path) -> list[dict[str, Any]]:
    """Return the entries in the files. The log must be complete and unchanged."""
    files = AuditFiles(directory)
    files.open()
    kept = files.read()
    assert problems(kept) == []
    return [entry for line in kept.lines if (entry := decode(line)) is not None]


def shown(directory: Path) -> list[tuple[str, str, str]]:
    return [(one["Action"], one["Node"], one["Detail"]) for one in entries(directory)]


def rotate(cluster: api.Cluster) -> None:
    cluster.root_ca.join_tokens.worker = "SWMTKN-1-new"


def live(world: World) -> None:
    """Make the same changes of a swarm at every call."""
    world.add_node("w1", state=api.IssuanceStatus.State.PENDING, csr=b"c")
    world.change_node("w1", lambda node: node.status.SetInParent())
    world.change_node("w1", lambda node: report(node, world.root))
    world.change_node("w1", promote)
    world.change_cluster(rotate)
    world.change_cluster(configure)
    world.change_cluster(lambda cluster: cluster.blacklisted_certificates["w1"].SetInParent())


def promote(node: api.Node) -> None:
    node.spec.desired_role = api.NodeRole.MANAGER


def configure(cluster: api.Cluster) -> None:
    cluster.spec.raft.snapshot_interval = 7
    cluster.spec.ca_config.node_cert_expiry.FromSeconds(5400)
    cluster.spec.ca_config.signing_ca_key = b"secret"
    cluster.spec.annotations.labels["swarmd.permanent-tokens"] = "deny"
    cluster.spec.annotations.labels["other"] = "x"


HISTORY = [
    ("node-join", "w1", "as worker with the permanent worker token"),
    ("node-register", "w1", "host "),
    ("node-role", "w1", "worker to manager"),
    ("token-rotate", "", "worker"),
    (
        "settings",
        "",
        "swarmd.permanent-tokens=deny, snapshot-interval=7, cert-expiry=1h30m0s, ca-key",
    ),
    ("node-remove", "w1", ""),
]


async def test_a_restart_neither_repeats_nor_loses_entries(tmp_path: Path) -> None:
    world = World()
    async with following(tmp_path / "audit", world):
        live(world)
    assert shown(tmp_path / "audit") == HISTORY
    replayed = World()
    async with following(tmp_path / "audit", replayed):
        live(replayed)
        replayed.change_cluster(lambda cluster: cluster.root_ca.join_tokens.Clear())
    more = [("token-rotate", "", "worker"), ("token-rotate", "", "manager")]
    assert shown(tmp_path / "audit") == HISTORY + more


async def test_joins_after_a_write_wait_for_a_reader_or_another_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auditlog, "PAUSE_SECONDS", 3600.0)
    world = World()
    async with following(tmp_path / "audit", world) as audit:
        audit.note("first", "")
        await eventually(lambda: not audit._pending)
        for action in ("node-join", "node-register"):
            audit.note(action, "")
            await asyncio.sleep(0)
        assert len(audit._pending) == 2
        readers = [audit.read(lambda kept: len(kept.lines)) for _ in range(2)]
        assert await asyncio.gather(*readers) == [3, 3]
        audit.note("token-rotate", "")
        await eventually(lambda: not audit._pending)
    actions = [action for action, _, _ in shown(tmp_path / "audit")]
    assert actions == ["first", "node-join", "node-register", "token-rotate"]


async def test_entries_right_after_a_write_wait_for_the_next_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auditlog, "GAP_SECONDS", 3600.0)
    async with following(tmp_path / "audit", World()) as audit:
        audit.note("first", "")
        await eventually(lambda: not audit._pending)
        audit.note("token-rotate", "")
        for _ in range(20):
            assert audit._executor is not None
            await audit._executor.run(lambda: None)  # a write that has begun is over after this
        assert len(audit._pending) == 1
    assert len(shown(tmp_path / "audit")) == 2


async def test_a_snapshot_from_the_leader_leaves_a_marked_gap(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    assert isinstance(world.committer.clock, ManualClock)
    async with following(directory, world) as audit:
        world.change_cluster(rotate)
        world.committer.clock.advance(60)
        snapshot = world.store.save()
        snapshot.nodes.add(id="w1")
        world.store.restore(snapshot)
        since = await audit.read(lambda kept: unchanged_since(kept, "worker"))
    assert since == entries(directory)[0]["Time"], "the snapshot has the same token"
    assert [action for action, _, _ in shown(directory)] == ["token-rotate", "log-gap", "node-join"]


@pytest.mark.parametrize(
    ("has_log", "started", "actions"),
    [
        (False, True, ["log-begin"]),
        (False, False, ["log-begin"]),
        (True, False, ["token-rotate"]),
        (True, True, ["token-rotate", "log-gap", "log-begin"]),
    ],
    ids=["joined", "restored from a backup", "restarted", "promoted again"],
)
async def test_the_first_snapshot_is_a_gap_only_if_the_leader_sent_it_to_a_former_manager(
    tmp_path: Path, has_log: bool, started: bool, actions: list[str]
) -> None:
    world, directory = World(), tmp_path / "audit"
    if has_log:
        async with following(directory, world):
            world.change_cluster(rotate)
    snapshot, world.store = world.store.save(), Store()
    assert isinstance(world.committer.clock, ManualClock)
    world.committer.clock.advance(60)
    async with following(directory, world, started) as audit:
        world.store.restore(snapshot)
        since = await audit.read(lambda kept: unchanged_since(kept, "worker"))
    assert [action for action, _, _ in shown(directory)] == actions
    assert since == entries(directory)[-1]["Time"]


async def test_a_change_is_written_by_itself_after_its_callers_had_their_turn(
    tmp_path: Path,
) -> None:
    world = World()
    async with following(tmp_path / "audit", world) as audit:
        world.change_cluster(rotate)
        assert not audit._pending
        await eventually(lambda: audit._written == 1)


async def test_a_change_right_before_the_end_is_written(tmp_path: Path) -> None:
    world = World()
    audit, ready = AuditLog(tmp_path / "audit", world.store), asyncio.Event()
    running = asyncio.create_task(audit.run(ready))
    await ready.wait()
    running.cancel()
    world.change_cluster(rotate)
    await asyncio.wait([running])
    assert shown(tmp_path / "audit") == [("token-rotate", "", "worker")]


async def test_a_spec_that_comes_back_without_the_imported_key_is_no_import(tmp_path: Path) -> None:
    world = World()
    world.change_cluster(configure)
    async with following(tmp_path / "audit", world):
        world.change_cluster(lambda cluster: cluster.spec.ca_config.ClearField("signing_ca_key"))
    assert shown(tmp_path / "audit") == []


async def test_changes_and_notes_keep_their_order(tmp_path: Path) -> None:
    world = World()
    async with following(tmp_path / "audit", world) as audit:
        world.change_cluster(rotate)
        audit.note("swarm-force", "")
    assert [action for action, _, _ in shown(tmp_path / "audit")] == ["token-rotate", "swarm-force"]


async def test_the_first_manager_needed_no_token(tmp_path: Path) -> None:
    world = World()
    first = first_node("m1", api.NodeSpec.Availability.ACTIVE, 4789)
    async with following(tmp_path / "audit", world):
        world.committer.write(lambda tx: tx.create(first))
    assert shown(tmp_path / "audit") == [("node-join", "m1", "as manager that began the swarm")]


async def test_what_a_crash_left_unfinished_is_written_once(tmp_path: Path) -> None:
    """The lines are on disk, perhaps in part, but the head does not include them yet."""
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world):
        world.add_node("w0")
    head = (directory / "head").read_bytes()
    async with following(directory, world):
        world.add_node("w2")
        world.add_node("w3")
    (segment,) = directory.glob("*.log")
    for torn in (0, 7):
        data = segment.read_bytes()
        segment.write_bytes(data[: len(data) - torn])
        (directory / "head").write_bytes(head)
        replayed = World()
        async with following(directory, replayed):
            for node in ("w0", "w2", "w3"):
                replayed.add_node(node)
        assert [node for _, node, _ in shown(directory)] == ["w0", "w2", "w3"]


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda lines: lines[:-2], "entries 5 to 6 are missing"),
        (lambda lines: lines[1:], "entry 1 is missing"),
        (lambda lines: [], "entries 1 to 6 are missing"),
        (
            lambda lines: [line.replace(b"to manager", b"to worker") for line in lines],
            "entry 3 was",
        ),
        (lambda lines: [*lines[:-1], lines[-1][:-9]], "entry 6 was changed"),
    ],
    ids=["end", "start", "all", "text", "half a line"],
)
async def test_what_is_cut_or_changed_is_found_after_a_restart_too(
    tmp_path: Path, change: Callable[[list[bytes]], list[bytes]], problem: str
) -> None:
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world):
        live(world)
    (segment,) = directory.glob("*.log")
    lines = segment.read_bytes().splitlines(keepends=True)
    segment.write_bytes(b"".join(change(lines)))
    async with following(directory, World()) as audit:
        audit.note("swarm-force", "an entry after the change")
    async with following(directory, World()) as audit:
        (found,) = await audit.read(problems) or ()
        assert found.startswith(problem)
        assert list((await audit.search(api.AuditQuery(verify=True), "m1", ())).problems) == [found]


async def test_a_log_without_its_head_goes_on_and_says_so(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world):
        world.add_node("w1")
    (directory / "head").unlink()
    async with following(directory, World()):
        pass
    assert shown(directory)[1] == (
        "log-repair",
        "",
        "head was lost: entries after 1 may be missing",
    )


async def test_old_entries_are_evicted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auditfiles, "SEGMENT_BYTES_MAX", 1000)
    files = AuditFiles(tmp_path / "audit")
    files.open()
    for number in range(60):
        files.append([Entry(0.0, "settings", detail=str(number))], number)
    found = entries(tmp_path / "audit")
    assert found[-1]["Detail"] == "59" and found[0]["Number"] == files.first > 1
    assert len(list((tmp_path / "audit").glob("*.log"))) == auditfiles.SEGMENTS_MAX


async def test_the_leader_knows_who_asked(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world) as audit:
        with audit.asking(CLUSTER_ID, Peer("m2", remote_addr="10.0.0.2:2377")):
            world.add_node("w1")
            world.change_cluster(rotate)
        world.change_cluster(configure)
    callers = [(one["Action"], one["By"], one["Address"]) for one in entries(directory)]
    assert callers == [
        ("node-join", "", ""),
        ("token-rotate", "m2", "10.0.0.2"),
        ("settings", "", ""),
    ]


def test_wrong_tokens_are_refused_late_and_right_ones_accepted_at_once(tmp_path: Path) -> None:
    async def scenario() -> None:
        world = World()
        server = CAServer(world.store, world.committer, CLUSTER_ID, AuditLog(None, world.store))
        async with Tasks() as tasks:
            ready = asyncio.Event()
            tasks.spawn(server.run(ready), "ca")
            await ready.wait()
            service, time = NodeCA(server), asyncio.get_running_loop().time

            async def seconds(token: str, address: str) -> float:
                begun = time()
                request = api.IssueNodeCertificateRequest(csr=b"csr", token=token)
                try:
                    await service.issue_node_certificate(request, Peer(remote_addr=address))
                except InvalidArgument:
                    assert token == "guess"
                return time() - begun

            for _ in range(rejections.GUESSES_BURST):
                assert await seconds("guess", "10.0.0.9:1") == 0
            assert await seconds("guess", "10.0.0.9:2") == rejections.GUESS_WAIT_SECONDS
            right = world.cluster.root_ca.join_tokens.worker
            assert await seconds(right, "10.0.0.9:3") == 0
            assert await seconds("guess", "10.0.0.8:1") == 0

    run_virtual(scenario())


async def test_refused_joins_stand_in_the_log_and_cannot_fill_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rejections, "ENTRIES_BURST", 2)
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world) as audit:
        taking = rejections.RejectedJoins(audit)
        for address in ("10.0.0.7", "10.0.0.8", "10.0.0.9"):
            await taking.take(rejections.JoinRefused("text", "expired", "t1"), address)
    found = [(one["Result"], one["Detail"], one["Address"]) for one in entries(directory)]
    assert found == [("refused", "expired t1", "10.0.0.7"), ("refused", "expired t1", "10.0.0.8")]


async def test_the_manager_that_forwarded_a_change_is_named_too(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world) as audit:
        with audit.asking(CLUSTER_ID, Peer("m2", forwarded_by="m3")):
            world.change_cluster(rotate)
        with audit.asking("w1", Peer(forwarded_by="m3")):
            world.add_node("w1")
    assert [one["By"] for one in entries(directory)] == ["m2 via m3", ""]


async def test_callers_at_the_same_time_are_all_named(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world) as audit:
        with audit.asking(CLUSTER_ID, Peer("m2", remote_addr="10.0.0.2:1")):
            with audit.asking(CLUSTER_ID, Peer("m2", remote_addr="10.0.0.2:2")):
                world.change_cluster(rotate)
            with audit.asking(CLUSTER_ID, Peer("m3", remote_addr="10.0.0.3:1")):
                world.change_cluster(configure)
    callers = [(one["By"], one["Address"]) for one in entries(directory)]
    assert callers == [("m2", "10.0.0.2"), ("m2, m3", "10.0.0.2, 10.0.0.3")]


async def test_a_node_with_another_id_than_usual_has_its_address_in_the_log(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    join_tokens = world.cluster.root_ca.join_tokens
    async with following(directory, world) as audit, Tasks() as tasks:
        server = CAServer(world.store, world.committer, CLUSTER_ID, audit)
        ready = asyncio.Event()
        tasks.spawn(server.run(ready), "ca")
        await ready.wait()
        for token in join_tokens.worker, join_tokens.manager:  # the second finds the id taken
            request = api.IssueNodeCertificateRequest(csr=b"csr", token=token)
            await NodeCA(server).issue_node_certificate(request, Peer(remote_addr="10.0.0.9:1"))
    assert [one["Address"] for one in entries(directory)] == ["10.0.0.9", "10.0.0.9"]


async def test_joins_with_one_token_cannot_fill_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auditlog, "JOINS_BURST", 2)
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world) as audit:
        for number in range(5):
            with audit.asking(f"w{number}", Peer(remote_addr=f"10.0.0.{number // 4}:1")):
                world.add_node(f"w{number}", csr=b"c")
        world.add_node("m1", role=api.NodeRole.MANAGER, csr=b"c")
        assert isinstance(world.committer.clock, ManualClock)
        world.committer.clock.advance(auditlog.JOIN_SECONDS)
        world.add_node("w5", csr=b"c")
    worker = "as worker with the permanent worker token"
    more = "3 more since the last such entry: 2 from 10.0.0.0, 1 from 10.0.0.1"
    assert shown(directory) == [
        ("node-join", "w0", worker),
        ("node-join", "w1", worker),
        ("node-join", "m1", "as manager with the permanent manager token"),
        ("node-join", "w5", f"{worker} ({more})"),
    ]


async def test_a_refused_host_name_is_recorded_with_node_and_token(tmp_path: Path) -> None:
    world, directory = World(), tmp_path / "audit"
    async with following(directory, world) as audit:
        node = api.Node(id="w1")
        node.spec.annotations.labels["swarmd.join-token"] = "t1"
        rejections.RejectedJoins(audit).note_host_name(node, "db-1", "10.0.0.7")
    (found,) = entries(directory)
    assert (found["Action"], found["Result"], found["Node"]) == ("node-join", "refused", "w1")
    assert (found["Detail"], found["Address"]) == ("other host name db-1 t1", "10.0.0.7")


def test_many_addresses_are_counted_together() -> None:
    rate = EntryRate(1, 60.0)
    assert rate.take("join", "d", 0.0, "") == "d"
    assert not any(rate.take("join", "d", 0.0, f"10.0.0.{number}") for number in range(100))
    found = rate.take("join", "d", 60.0, "")
    assert found is not None
    assert found.startswith("d (100 more since the last such entry: 94 from other addresses, 1 fr")


@pytest.mark.parametrize("character", ["\N{SPOUTING WHALE}", "\x01", "ä", '"'])
def test_no_host_name_makes_a_longer_line_than_letters_do(character: str) -> None:
    def line(text: str) -> bytes:
        return chain.encode(chain.START, Entry(0.0, "node-register", detail=text * 999))[0]

    assert len(line("x")) - 12 < len(line(character)) <= len(line("x"))


async def test_a_new_host_name_is_recorded(tmp_path: Path) -> None:
    world = World()
    async with following(tmp_path / "audit", world):
        world.add_node("w1", state=api.IssuanceStatus.State.PENDING, csr=b"c")
        world.change_node("w1", lambda node: setattr(node.description, "hostname", "web-1"))
        world.change_node("w1", lambda node: setattr(node.description, "hostname", "db-1"))
    assert shown(tmp_path / "audit")[-1] == ("node-rename", "w1", "host db-1, was web-1")
