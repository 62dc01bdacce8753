"""Limits of the gossip package: sizes, table lengths, times.

Sizes and lengths are chosen so that no message blocks the event loop for long.
"""

from __future__ import annotations

# The gossip port; it cannot be changed in Docker Engine.
PORT = 7946

# Sizes

# Maximum bytes of a packet we send, including encryption, so that it fits into one Ethernet frame.
# Further messages wait for the next packet.
PACKET_MAX_BYTES = 1400
# Maximum bytes of a received packet after decompression. A larger one is dropped.
INFLATED_PACKET_MAX_BYTES = 64 << 10
# Maximum bytes of one message on a TCP connection, as sent and after decompression. Beyond it the
# connection is closed. A push/pull has about 100 bytes for each node and for each attachment.
STREAM_MAX_BYTES = 8 << 20
# Maximum messages in one packet. A packet with more is dropped; each may need a response.
PACKET_MESSAGES_MAX = 255
# Maximum levels of compound, compressed and checksummed messages inside each other. Deeper ones are
# dropped; Docker Engines use three.
NESTING_MAX = 5
# Maximum fields in one message. Beyond it the message is dropped; Docker Engine messages have up to
# eight.
FIELDS_MAX = 32
# Maximum bytes of a node's name. Messages with a longer one are dropped. Docker Engine's have 12.
NAME_MAX_BYTES = 128
# Maximum bytes of a node's extra data (`Meta`). Messages with more are dropped. Docker Engine nodes
# have none.
META_MAX_BYTES = 512
# Maximum bytes of a network's id. Events with a longer one are ignored. SwarmKit's ids have 25.
NETWORK_ID_MAX_BYTES = 64

# Tables and queues

# Maximum nodes in the cluster. Further ones are ignored until others are removed.
MEMBERS_MAX = 2_000
# Maximum network attachments of one node. Further ones are ignored.
NETWORKS_PER_NODE_MAX = 1_000
# Maximum network attachments of all nodes together. Further ones are ignored.
ATTACHMENTS_MAX = 20_000
# Maximum messages that wait to be gossiped. When full, those sent most often are dropped.
BROADCASTS_MAX = 10_000
# Maximum size of such a message in bytes. A longer one fits into no packet and is not passed on.
BROADCAST_MAX_BYTES = PACKET_MAX_BYTES - 100
# Maximum unanswered pings made for other members. When full, further requests are ignored.
PINGS_MAX = 1_000
# Maximum new nodes that are announced to every member before a join is answered; members learn
# of the others by gossip.
ANNOUNCED_MAX = 100
# Maximum packets that one join causes. Members that are not told by them hear of the new nodes by
# gossip.
ANNOUNCEMENTS_MAX = 2_000
# Maximum addresses of lost members that are contacted again. When full, the oldest is dropped.
LOST_MAX = 1_000
# Maximum members to which this node sends its own changes directly. Others get them by gossip.
DIRECT_MEMBERS_MAX = 200
# Maximum bytes of the key and value of a foreign table entry. A longer one is ignored.
ENTRY_MAX_BYTES = 60 << 10
# Maximum memory for the table entries of one other node, and of all nodes; an entry takes about
# 700 bytes. Beyond it new entries are ignored, until tombstones are reaped.
OWNER_MAX_BYTES = 12 << 20
TABLES_MAX_BYTES = 48 << 20
# Maximum events in a bulk sync that is received. One with more is dropped.
BULK_EVENTS_MAX = 40_000
# Maximum bytes of events in a bulk sync that is sent. More go into further messages.
BULK_MAX_BYTES = 2 << 20
# Maximum wrong entries in this node's name that are overruled for one message.
CORRECTIONS_MAX = 200
# Maximum bulk syncs that this node waits for at the same time.
SYNCS_MAX = 3

# Times of Docker Engines, in seconds

PROBE_SECONDS = 1.0  # between the probes of two members
ACK_SECONDS = (
    0.5  # for the response to a ping, before other members are asked to ping the same node
)
GOSSIP_SECONDS = 0.2  # between two rounds of gossip
PUSH_PULL_SECONDS = 30.0  # between two exchanges of the full state with one member
REAP_SECONDS = 5.0  # between two clean-ups of old entries
DEAD_SECONDS = 30.0  # how long a dead member is remembered and reported to others
LOST_SECONDS = 24 * 3600.0  # how long a failed member is contacted again
REJOIN_FIRST_SECONDS = 1.0  # before the second attempt at an absent address; grows each time
REJOIN_MAX_SECONDS = 30.0  # the maximum of that pause for the address of a manager
LOST_PAUSE_GROWTH = 1.05  # so that a failed member is found soon after an outage has ended
LOST_PAUSE_SECONDS = 300.0  # the maximum of that pause for a failed member
LEFT_NETWORK_SECONDS = 30 * 60.0  # how long an ended attachment is remembered
TOMBSTONE_SECONDS = 30 * 60.0  # how long a deleted table entry is remembered
BULK_SYNC_SECONDS = 30.0  # between two bulk syncs with one member of each network

# Times of our own, in seconds

SYNC_DELAY_SECONDS = 0.25  # for a node that has joined a network to ask, before it is asked
SYNC_RETRY_SECONDS = 2.0  # before a bulk sync without a response is repeated; doubled each time
SYNC_SLOT_SECONDS = 0.5  # how long such a bulk sync counts against `SYNCS_MAX`
SYNC_WAIT_SECONDS = 2.0  # how long tasks wait for the entries of a network that was just joined
CONFIRM_SECONDS = 3.0  # after the first push/pull, for the owners of restored entries to show up
SAVED_STATE_SECONDS = 600.0  # the age up to which foreign entries are restored

# Numbers

GOSSIP_NODES = 3  # members that get each round of gossip
REJOIN_NODES = 3  # addresses of lost members contacted per second
INDIRECT_NODES = 3  # members that are asked to ping a node that did not answer
RETRANSMIT = 4  # times log10(members + 1): how often a message is gossiped
SUSPICION = 4  # times log10(members): probe intervals until a suspect counts as dead
SUSPICION_LONGEST = 6  # times that, while no other member confirms the suspicion

# Connections and rates

# Maximum TCP connections served at the same time. At the limit, the oldest one of the address with
# the most connections is closed.
STREAMS_MAX = 128
# Maximum bytes received on all connections for messages that are incomplete or not yet handled.
# Beyond it, the connection with the most bytes is closed.
UNFINISHED_MAX_BYTES = 32 << 20
# Maximum TCP connections we make at the same time. Further ones wait.
OUTGOING_STREAMS_MAX = 64
STREAM_SECONDS = 10.0  # for one message on a TCP connection, and its response
# Messages of more bytes are decompressed in a thread, so that they do not block the event loop.
INLINE_DECODE_MAX_BYTES = 1 << 10
# Packets with the swarm's key from one address. Further ones are dropped. A long packet, or one
# with many messages, counts as several.
PACKETS_BURST = 2_000
PACKETS_PER_SECOND = 200
# TCP messages from one address. Further ones wait. A long one counts as several.
STREAMS_BURST = 200
STREAMS_PER_SECOND = 20
STREAM_TOKEN_BYTES = 32 << 10
