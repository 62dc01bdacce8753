"""Messages with strings that are not valid UTF-8 can be read, wherever they come from."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
from google.protobuf.message import DecodeError, Message

from swarmd import api
from swarmd.base import parsing
from swarmd.base.aio import Tasks
from swarmd.base.parsing import parse
from swarmd.manager.raft.node.bootstrap import decode_snapshot
from swarmd.manager.raft.node.proposals import encode_action, encode_request
from swarmd.transport.rpc import methods
from tests.harness.raft.raftnodes import Group, One
from tests.harness.waiting import eventually

pytestmark = pytest.mark.virtual_time

MARK, LATIN1, SHOWN = "@@", b"\xfcb", "\ufffdb"


def go_bytes(message: Message) -> bytes:
    """Encode a message as a Go peer may send it, with bytes of another encoding at the mark."""
    return message.SerializeToString().replace(MARK.encode(), LATIN1)


def a_node() -> api.Node:
    node = api.Node(id="n")
    node.spec.annotations.labels[f"k{MARK}"] = f"v{MARK}"
    node.description.hostname = f"h{MARK}"
    node.description.engine.labels["plain"] = "text"
    node.certificate.csr = MARK.encode()
    node.meta.created_at.seconds = 1_790_000_000
    return node


def test_wrong_bytes_in_texts_are_replaced_and_nothing_else() -> None:
    node = parse(api.Node, go_bytes(a_node()))
    expected = a_node()
    expected.spec.annotations.labels.clear()
    expected.spec.annotations.labels[f"k{SHOWN}"] = f"v{SHOWN}"
    expected.description.hostname = f"h{SHOWN}"
    expected.certificate.csr = LATIN1
    assert node == expected


def test_a_field_of_a_newer_peer_is_kept() -> None:
    newer = b"\xba\x3e\x03\xff\xfe\xfd"  # field 999, bytes
    node = parse(api.Node, go_bytes(a_node()) + newer)
    assert node.SerializeToString().endswith(newer)


@pytest.mark.parametrize("cut", [1, 5, 20])
def test_what_is_broken_otherwise_stays_an_error(cut: int) -> None:
    with pytest.raises(DecodeError):
        parse(api.Node, go_bytes(a_node())[:-cut])
    with pytest.raises(DecodeError):
        parse(api.Node, b"\xff")


def test_the_work_for_an_anonymous_client_is_bounded() -> None:
    request = api.UpdateTaskStatusRequest()
    for number in range(3 * parsing.FIELDS_MAX):
        request.updates.add(task_id=f"{number}{MARK}")
    raw = go_bytes(request)
    assert parsing.repair_utf8(type(request), raw, parsing.FIELDS_MAX) == raw
    assert parsing.repair_utf8(type(request), raw) != raw


@pytest.mark.parametrize(
    ("field", "count"),
    [(b"\x0a\x01a", 99), (b"\x0a\x01\xff", 49), (b"\x8a\x80\x80\x80\x00\x81\x80\x00a", 49)],
    ids=["plain", "invalid", "long numbers"],
)
def test_fields_that_take_longer_count_more(field: bytes, count: int) -> None:
    raw = field * count + b"\x0a\x01\xff"
    assert parsing.repair_utf8(api.HeartbeatRequest, raw, 100) != raw
    assert parsing.repair_utf8(api.HeartbeatRequest, field + raw, 100) == field + raw


def test_a_response_that_names_such_a_node_is_read() -> None:
    response = api.ListNodesResponse(nodes=[a_node(), api.Node(id="other")])
    read = methods.find("Control/ListNodes").parse(go_bytes(response))
    assert [node.id for node in read.nodes] == ["n", "other"]


def test_a_snapshot_of_a_stock_leader_is_read() -> None:
    snapshot = api.Snapshot()
    snapshot.store.nodes.append(a_node())
    assert decode_snapshot(go_bytes(snapshot), "here").store.nodes[0].description.hostname == (
        f"h{SHOWN}"
    )


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[Group]:
    async with Tasks() as tasks:
        yield Group(tmp_path, tasks)


def hostname(one: One) -> str:
    node = one.store.view().get(api.Node, "n")
    return node.description.hostname if node is not None else ""


async def test_an_entry_of_a_stock_leader_is_applied_now_and_after_a_restart(
    group: Group,
) -> None:
    one = await group.found("a")
    action = api.StoreAction(action=api.StoreActionKind.STORE_ACTION_CREATE, node=a_node())
    data = encode_request(1, [encode_action(action)]).replace(MARK.encode(), LATIN1)
    raw = one.node._core()
    one.node._append(partial(raw.propose, data))
    await eventually(lambda: hostname(one) == f"h{SHOWN}")
    await group.stop(one)
    again = await group.start(group.make("a"))
    await eventually(lambda: hostname(again) == f"h{SHOWN}")
