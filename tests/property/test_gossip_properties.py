"""Any message from a node with the swarm's keys is accepted or refused by the gossip cluster."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarmd.api import networkdb
from swarmd.base.entropy import SeededEntropy
from swarmd.dataplane.gossip.cluster import GossipCluster
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.networkdb import encode_message
from swarmd.dataplane.gossip.outputs import Packet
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

U32 = st.one_of(st.integers(0, 5), st.just((1 << 32) - 1))
U64 = st.one_of(st.integers(0, 5), st.just((1 << 64) - 1))
NAMES = st.sampled_from(["own", "a", "b", "c"])
ADDRESSES = st.builds(Address, st.sampled_from(["10.0.0.1", "10.0.0.2", "fd00::1"]), st.just(7946))
EVENTS = st.one_of(
    st.builds(
        lambda kind, time, node, net: encode_message(
            networkdb.NETWORK_EVENT,
            networkdb.NetworkEvent(type=kind, l_time=time, node_name=node, network_id=net),
        ),
        st.integers(0, 3),
        U64,
        NAMES,
        st.sampled_from(["", "n", "m"]),
    ),
    st.builds(
        lambda kind, time, node: encode_message(
            networkdb.NODE_EVENT, networkdb.NodeEvent(type=kind, l_time=time, node_name=node)
        ),
        st.integers(0, 3),
        U64,
        NAMES,
    ),
    st.builds(
        lambda time, node, asked: encode_message(
            networkdb.BULK_SYNC,
            networkdb.BulkSyncMessage(l_time=time, node_name=node, unsolicited=asked),
        ),
        U64,
        NAMES,
        st.booleans(),
    ),
    st.binary(max_size=30),
)
STATES = st.builds(NodeState, NAMES, ADDRESSES, U32, st.integers(0, 9))
MESSAGES: st.SearchStrategy[Message] = st.one_of(
    st.builds(Ping, U32, NAMES, st.one_of(st.none(), ADDRESSES)),
    st.builds(IndirectPing, U32, NAMES, ADDRESSES, st.booleans()),
    st.builds(Ack, U32),
    st.builds(Nack, U32),
    st.builds(Alive, U32, NAMES, ADDRESSES),
    st.builds(Suspect, U32, NAMES, NAMES),
    st.builds(Dead, U32, NAMES, NAMES),
    st.builds(User, EVENTS),
    st.builds(PushPull, st.booleans(), st.lists(STATES, max_size=4).map(tuple), EVENTS),
)
STEPS = st.lists(
    st.tuples(st.sampled_from(["hear", "request", "answer"]), MESSAGES, st.floats(0, 20)),
    max_size=40,
)


@given(STEPS)
def test_any_messages_in_any_order(steps: list[tuple[str, Message, float]]) -> None:
    now = 0.0
    cluster = GossipCluster("own", Address("10.0.0.1"), SeededEntropy(1), now)
    for way, message, pause in steps:
        try:
            if way == "hear":
                cluster.receive_packet(now, message, Address("10.0.0.2"))
            elif way == "answer":
                cluster.receive_response(now, message)
            elif (text := cluster.receive_stream(now, message)) is not None:
                read_stream(text)
        except BadMessage:
            pass
        end = now + pause
        while (now := max(now, cluster.wake_at())) < end:
            cluster.tick(now)
        now = end
        for output in cluster.take():
            read = read_packet if isinstance(output, Packet) else read_stream
            read(output.data)
        assert cluster.members.own.is_live
        assert len(cluster.members) == sum(member.is_live for member in cluster.members)
