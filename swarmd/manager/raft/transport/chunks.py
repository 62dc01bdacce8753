"""Splits snapshots into pieces that fit into one gRPC message. Pure.

See docs/reference/protocol.md#raft-messages.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.limits import CHUNK_BYTES_MAX


def requests_for(
    message: raftpb.Message, bytes_max: int = CHUNK_BYTES_MAX
) -> Iterator[api.StreamRaftMessageRequest]:
    """Return the requests that carry `message`: one, or several for a large snapshot.

    Each piece is the same message with another part of the data, and at most `bytes_max` long.
    Other messages are never split: the receiver would refuse the pieces.
    """
    whole = api.StreamRaftMessageRequest(message=message)
    size = whole.ByteSize()
    if message.type != raftpb.MsgSnap or size <= bytes_max:
        yield whole
        return
    data = message.snapshot.data
    # Measured with the full length, so the pieces' own length fields can only be shorter.
    capacity = bytes_max - (size - len(data))
    if capacity <= 0:
        yield whole
        return
    del whole
    frame = raftpb.Message()
    frame.CopyFrom(message)
    frame.snapshot.data = b""
    for start in range(0, len(data), capacity):
        request = api.StreamRaftMessageRequest(message=frame)
        request.message.snapshot.data = data[start : start + capacity]
        yield request
