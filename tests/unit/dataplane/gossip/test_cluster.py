"""One node of the gossip cluster: members, network events, answers of a relay."""

from __future__ import annotations

from itertools import pairwise

import pytest

from swarmd.api import networkdb
from swarmd.base.entropy import SeededEntropy
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.cluster import GossipCluster
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.memberlist import State
from swarmd.dataplane.gossip.networkdb import encode_message
from swarmd.dataplane.gossip.outputs import Packet, StreamMessage
from swarmd.dataplane.gossip.tables import EntryKey, EntryValue
from swarmd.dataplane.gossip.wire import (
    Ack,
    Address,
    Alive,
    Dead,
    IndirectPing,
    Message,
    Nack,
    NodeState,
    Ping,
    PushPull,
    Suspect,
    User,
    read_packet,
    read_stream,
)

HERE, A, B, C = (Address(f"10.0.0.{number}") for number in range(1, 5))
OWN = "own"


@pytest.fixture
def cluster() -> GossipCluster:
    """Return a node that knows a and b and has sent all its messages."""
    made = GossipCluster(OWN, HERE, SeededEntropy(1), 0.0)
    made.receive_packet(0.0, Alive(1, "a", A), A)
    made.receive_packet(0.0, Alive(1, "b", B), B)
    run(made, 0.0, 6.0)
    return made


def sent(cluster: GossipCluster) -> list[tuple[Address, Message]]:
    """Return the messages that the node sends now, including calls."""
    found: list[tuple[Address, Message]] = []
    for output in cluster.take():
        if isinstance(output, Packet):
            found += [(output.to, message) for message in read_packet(output.data)]
        else:
            found.append((output.to, read_stream(output.data)))
    return found


def run(cluster: GossipCluster, begin: float, end: float) -> list[tuple[float, Address, Message]]:
    """Let time pass and answer every ping. Returns when and what the node sent."""
    found = []
    now = begin
    while (now := max(now, cluster.wake_at())) <= end:
        cluster.tick(now)
        for to, message in sent(cluster):
            found.append((now, to, message))
            if isinstance(message, Ping):
                cluster.receive_packet(now, Ack(message.sequence), to)
    return found


def state(cluster: GossipCluster, name: str) -> State | None:
    member = cluster.members.get(name)
    return None if member is None else member.state


def network_event(kind: int, time: int, node: str, network: str = "net") -> User:
    event = networkdb.NetworkEvent(
        type=networkdb.NetworkEvent.Type.Name(kind),
        l_time=time,
        node_name=node,
        network_id=network,
    )
    return User(encode_message(networkdb.NETWORK_EVENT, event))


def test_a_join_is_announced_to_all_before_its_response(cluster: GossipCluster) -> None:
    joining = NodeState("c", C, 1, 0)
    response = cluster.receive_stream(7.0, PushPull(True, (joining,)))
    assert sorted(sent(cluster)) == [(A, Alive(1, "c", C)), (B, Alive(1, "c", C))]
    assert response is not None
    told = read_stream(response)
    assert isinstance(told, PushPull)
    assert {node.node for node in told.nodes} == {OWN, "a", "b", "c"}


def test_the_join_of_a_member_is_routine(cluster: GossipCluster) -> None:
    cluster.receive_stream(7.0, PushPull(True, (NodeState("a", A, 1, 0),)))
    assert sent(cluster) == []


def test_pings_are_acknowledged_by_the_node_they_name(cluster: GossipCluster) -> None:
    cluster.receive_packet(7.0, Ping(5, OWN), A)
    cluster.receive_packet(7.0, Ping(6, "someone else"), A)
    cluster.receive_packet(7.0, Ping(7, OWN, source=B), A)
    assert sent(cluster) == [(A, Ack(5)), (B, Ack(7))]


def test_a_ping_for_another_member(cluster: GossipCluster) -> None:
    for number in (1, 2):
        cluster.receive_packet(7.0, IndirectPing(number, "b", B), A)
    (_, first), (_, _second) = sent(cluster)
    assert isinstance(first, Ping)
    cluster.receive_packet(7.1, Ack(first.sequence), B)
    assert sent(cluster) == [(A, Ack(1))]
    cluster.tick(7.5)
    assert (A, Nack(2)) in sent(cluster)


def test_older_updates_change_nothing(cluster: GossipCluster) -> None:
    cluster.receive_packet(7.0, Alive(5, "a", A), B)
    cluster.receive_packet(7.0, Suspect(4, "a", "b"), B)
    cluster.receive_packet(7.0, Dead(4, "a", "b"), B)
    assert state(cluster, "a") == State.ALIVE


def test_a_suspect_that_objects_lives_on(cluster: GossipCluster) -> None:
    cluster.receive_packet(7.0, Suspect(1, "a", "b"), B)
    assert state(cluster, "a") == State.SUSPECT
    cluster.receive_packet(7.5, Alive(2, "a", A), A)
    assert state(cluster, "a") == State.ALIVE


def test_said_to_be_dead_it_objects(cluster: GossipCluster) -> None:
    cluster.receive_packet(7.0, Dead(1, OWN, "b"), B)
    told = {message for _, _, message in run(cluster, 7.0, 7.5) if isinstance(message, Alive)}
    assert told == {Alive(2, OWN, HERE)}


def test_a_silent_member_is_suspected_then_dead_then_forgotten(cluster: GossipCluster) -> None:
    now, states = 6.0, []
    while now < 80:
        now = max(now, cluster.wake_at())
        cluster.tick(now)
        for to, message in sent(cluster):
            if isinstance(message, Ping) and to != B:
                cluster.receive_packet(now, Ack(message.sequence), to)
        if not states or states[-1][1] != state(cluster, "b"):
            states.append((now, state(cluster, "b")))
    assert [one for _, one in states] == [State.ALIVE, State.SUSPECT, State.DEAD, None]
    (_, suspected, dead, forgotten) = (when for when, _ in states)
    assert suspected < 10
    assert dead - suspected == pytest.approx(4, abs=1.1)
    assert limits.DEAD_SECONDS <= forgotten - dead <= limits.DEAD_SECONDS + limits.REAP_SECONDS


def test_a_blocked_event_loop_makes_nobody_a_suspect(cluster: GossipCluster) -> None:
    now = 6.0
    for _ in range(10):
        now = cluster.wake_at() + 3.0
        cluster.tick(now)
        cluster.take()
    assert state(cluster, "a") == state(cluster, "b") == State.ALIVE


def test_another_member_says_dead_which_is_a_suspicion_only(cluster: GossipCluster) -> None:
    cluster.receive_stream(7.0, PushPull(False, (NodeState("a", A, 1, 2), NodeState("b", B, 1, 3))))
    assert (state(cluster, "a"), state(cluster, "b")) == (State.SUSPECT, State.LEFT)


def test_networks_of_nodes(cluster: GossipCluster) -> None:
    join, leave = networkdb.NetworkEvent.JOIN, networkdb.NetworkEvent.LEAVE
    cluster.receive_packet(7.0, network_event(join, 5, "a"), A)
    cluster.receive_packet(7.0, network_event(leave, 4, "a"), A)
    cluster.receive_packet(7.0, network_event(join, 5, "stranger"), A)
    cluster.receive_packet(7.0, network_event(leave, 5, "b"), A)
    assert cluster.networkdb.attachments.networks_of("a") == ["net"]
    assert cluster.queued == 1, "only new facts are passed on"
    response = read_stream(cluster.receive_stream(7.0, PushPull(False, ())) or b"")
    assert isinstance(response, PushPull)
    other = GossipCluster("other", C, SeededEntropy(2), 0.0)
    other.receive_response(0.0, response)
    assert other.networkdb.attachments.networks_of("a") == ["net"]
    cluster.receive_packet(7.0, network_event(leave, 6, "a"), A)
    assert cluster.networkdb.attachments.networks_of("a") == []


def test_a_request_for_records_is_served_at_once(cluster: GossipCluster) -> None:
    ask = networkdb.BulkSyncMessage(
        l_time=70, unsolicited=True, node_name="a", networks=["net"], payload=b""
    )
    cluster.receive_stream(7.0, User(encode_message(networkdb.BULK_SYNC, ask)))
    (call,) = cluster.take()
    assert isinstance(call, StreamMessage) and call.to == A and not call.expects_response
    message = read_stream(call.data)
    assert isinstance(message, User)
    outer = networkdb.GossipMessage.FromString(message.data)
    reply = networkdb.BulkSyncMessage.FromString(outer.data)
    assert (reply.unsolicited, list(reply.networks), reply.node_name) == (False, ["net"], OWN)
    assert reply.l_time > 70
    assert reply.SerializeToString().hex().endswith("2a020805")
    cluster.receive_stream(7.0, User(encode_message(networkdb.BULK_SYNC, reply)))
    assert cluster.take() == [], "answers are not answered"


def test_a_request_that_names_very_many_networks_is_refused(cluster: GossipCluster) -> None:
    networks = ["n"] * (limits.NETWORKS_PER_NODE_MAX + 100)
    ask = networkdb.BulkSyncMessage(l_time=7, unsolicited=True, node_name="a", networks=networks)
    with pytest.raises(BadMessage):
        cluster.receive_stream(7.0, User(encode_message(networkdb.BULK_SYNC, ask)))


def test_leaving(cluster: GossipCluster) -> None:
    cluster.leave()
    told = sent(cluster)
    assert {to for to, _ in told} == {A, B}
    assert Dead(1, OWN, OWN) in {message for _, message in told}


def test_tables_are_bounded(cluster: GossipCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MEMBERS_MAX", 5)
    monkeypatch.setattr(limits, "BROADCASTS_MAX", 5)
    monkeypatch.setattr(limits, "NETWORKS_PER_NODE_MAX", 5)
    for number in range(20):
        cluster.receive_packet(7.0, Alive(1, f"n{number}", Address("10.1.0.1", number)), A)
        cluster.receive_packet(
            7.0, network_event(networkdb.NetworkEvent.JOIN, 9, "a", f"net{number}"), A
        )
    assert len(cluster.members) == 5
    assert cluster.queued == 5
    assert len(cluster.networkdb.attachments.networks_of("a")) == 5


def test_an_absent_manager_is_tried_more_and_more_rarely() -> None:
    cluster = GossipCluster(OWN, HERE, SeededEntropy(1), 0.0)
    cluster.expect_managers(0.0, [HERE, C])
    cluster.reconnect(0.0, [C])
    tried = [now for now, to, _ in run(cluster, 0.0, 100.0) if to == C]
    pauses = [after - before for before, after in pairwise(tried)]
    assert tried[0] == 0.0
    assert pauses[:4] == pytest.approx([1, 2, 4, 8])
    assert max(pauses) <= limits.REJOIN_MAX_SECONDS


def test_a_failed_member_is_tried_every_few_seconds_in_its_first_minute() -> None:
    cluster = GossipCluster(OWN, HERE, SeededEntropy(1), 0.0)
    cluster.receive_packet(0.0, Alive(1, "c", C), C)
    cluster.receive_packet(0.0, Dead(1, "c", "a"), A)
    tried = [now for now, to, _ in run(cluster, 0.0, 60.0) if to == C]
    assert max(after - before for before, after in pairwise([*tried, 60.0])) <= 4


def test_after_a_restart_a_few_former_members_are_asked_at_a_time() -> None:
    cluster = GossipCluster(OWN, HERE, SeededEntropy(1), 0.0)
    cluster.reconnect(0.0, [Address("10.3.0.1", port) for port in range(100)])
    tried = [now for now, _, _ in run(cluster, 0.0, 9.5)]
    assert len(tried) == 10 * limits.REJOIN_NODES


def test_attachments_are_taken_from_a_push_pull_only(cluster: GossipCluster) -> None:
    entry = networkdb.NetworkEntry(network_id="net", node_name="a", l_time=3)
    state = encode_message(networkdb.PUSH_PULL, networkdb.NetworkPushPull(networks=[entry]))
    cluster.receive_packet(7.0, User(state), A)
    assert not cluster.networkdb.attachments.networks_of("a")
    cluster.receive_stream(7.0, PushPull(False, (), state))
    assert cluster.networkdb.attachments.networks_of("a")


def test_a_join_causes_a_limited_number_of_packets(
    cluster: GossipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ANNOUNCEMENTS_MAX", 1)
    new = tuple(NodeState(f"n{number}", C, 1, 0) for number in range(3))
    cluster.receive_stream(7.0, PushPull(True, new))
    assert len([output for output in cluster.take() if isinstance(output, Packet)]) == 1


def test_a_message_that_fits_into_no_packet_does_not_hold_up_others(cluster: GossipCluster) -> None:
    event = networkdb.NetworkEvent(
        type=networkdb.NetworkEvent.JOIN, node_name="a", network_id="net", l_time=9
    )
    padded = event.SerializeToString() + b"\x7a\xdc\x0b" + bytes(1500)
    outer = networkdb.GossipMessage(type=networkdb.NETWORK_EVENT, data=padded)
    cluster.receive_packet(7.0, User(outer.SerializeToString()), A)
    cluster.receive_packet(7.0, Alive(1, "c", C), A)
    assert any(message == Alive(1, "c", C) for _, _, message in run(cluster, 7.0, 9.0))


def test_a_new_contact_is_due_now_and_not_in_the_past() -> None:
    cluster = GossipCluster(OWN, HERE, SeededEntropy(1), 0.0)
    run(cluster, 0.0, 6.2)
    cluster.reconnect(6.5, [A])
    assert cluster.wake_at() == 6.5


def test_a_suspicion_after_a_quiet_time_is_not_postponed(cluster: GossipCluster) -> None:
    run(cluster, 6.0, 1000.0)
    cluster.receive_packet(1000.0, Suspect(1, "a", "b"), B)
    run(cluster, 1000.0, 1006.0)
    assert state(cluster, "a") == State.DEAD


def table_event(owner: str, key: str, time: int, kind: str = "CREATE", **fields: object) -> User:
    fields = {"network_id": "net", "table_name": "t", "value": b"v", **fields}
    event = networkdb.TableEvent(type=kind, l_time=time, node_name=owner, key=key, **fields)
    return User(encode_message(networkdb.TABLE_EVENT, event))


def keys(cluster: GossipCluster) -> list[str]:
    return [key.key for key, _ in cluster.networkdb.entries("net")]


@pytest.fixture
def attached(cluster: GossipCluster) -> GossipCluster:
    """Return a node with one entry in the network "net", to which a and b are attached, too."""
    cluster.networkdb.publish(7.0, {"net": {EntryKey("t", "mine"): EntryValue(b"own")}})
    for name in "ab":
        cluster.receive_packet(7.0, network_event(networkdb.NetworkEvent.JOIN, 1, name), A)
    return cluster


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([table_event("a", "k", 5)], ["mine", "k"]),
        ([table_event("stranger", "k", 5)], ["mine"]),
        ([table_event("a", "k", 5, "INVALID")], ["mine"]),
        ([table_event("a", "k", 5, network_id="other")], ["mine"]),
        ([table_event("a", "k", 5, value=bytes(limits.ENTRY_MAX_BYTES))], ["mine"]),
        ([table_event("a", "k", 6, "DELETE"), table_event("a", "k", 5)], ["mine"]),
        ([table_event("a", "k", 6), table_event("a", "k", 5, "DELETE")], ["mine", "k"]),
        ([table_event("a", "k", 5), network_event(networkdb.NetworkEvent.LEAVE, 2, "a")], ["mine"]),
        ([table_event("a", "k", 5), Dead(1, "a", "b")], ["mine"]),
        ([table_event(OWN, "forged", 9)], ["mine"]),
        ([table_event("a", "mine", 9, "DELETE")], ["mine"]),
        ([table_event(OWN, "mine", (1 << 64) - 1, "DELETE")], ["mine"]),
    ],
)
def test_table_events(attached: GossipCluster, events: list[Message], expected: list[str]) -> None:
    for event in events:
        attached.receive_packet(7.0, event, A)
    assert keys(attached) == expected


def test_one_owner_cannot_fill_the_tables(
    attached: GossipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "OWNER_MAX_BYTES", 10_000)
    for number in range(100):
        attached.receive_packet(7.0, table_event("a", f"k{number}", 5), A)
    attached.receive_packet(7.0, table_event("b", "other", 6), B)
    attached.receive_packet(7.0, table_event("a", "k0", 7, "DELETE"), A)
    assert 10 < len(keys(attached)) < 30
    assert "other" in keys(attached) and "k0" not in keys(attached)


def test_a_member_that_asks_when_it_joins_is_not_asked(attached: GossipCluster) -> None:
    ask = networkdb.BulkSyncMessage(l_time=7, unsolicited=True, node_name="a", networks=["net"])
    attached.receive_stream(7.1, User(encode_message(networkdb.BULK_SYNC, ask)))
    attached.take()
    asked = {
        to
        for _, to, message in run(attached, 7.1, 9.0)
        if isinstance(message, User)
        and networkdb.GossipMessage.FromString(message.data).type == networkdb.BULK_SYNC
    }
    assert asked == {B}


def test_a_request_that_overtakes_the_join_counts_as_the_join(cluster: GossipCluster) -> None:
    """A stock engine asks at once, and gossips that it has joined only at its next round."""
    cluster.networkdb.publish(7.0, {"net": {}})
    ask = networkdb.BulkSyncMessage(l_time=7, unsolicited=True, node_name="a", networks=["net"])
    cluster.receive_stream(7.0, User(encode_message(networkdb.BULK_SYNC, ask)))
    cluster.take()
    cluster.receive_packet(7.1, table_event("a", "k", 8), A)
    cluster.receive_packet(7.2, network_event(networkdb.NetworkEvent.JOIN, 3, "a"), A)
    assert keys(cluster) == ["k"]
    assert not [
        message
        for _, _, message in run(cluster, 7.2, 9.0)
        if isinstance(message, User)
        and networkdb.GossipMessage.FromString(message.data).type == networkdb.BULK_SYNC
    ]
