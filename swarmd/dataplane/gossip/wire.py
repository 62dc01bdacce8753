"""Encodes and decodes the messages of Go's memberlist library. No I/O.

A message is one byte for its type, then a msgpack map with Go's field names as keys, in the old
msgpack format that has only one string type. A packet may contain several messages (compound), be
compressed, or have a checksum. See docs/reference/gossip.md.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from itertools import islice
from typing import Any, NamedTuple, TypeAlias

import msgpack
from msgspec import Struct

from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.lzw import decompress

PING, INDIRECT_PING, ACK, SUSPECT, ALIVE, DEAD, PUSH_PULL, COMPOUND, USER = range(9)
COMPRESSED, ENCRYPTED, NACK, CHECKSUMMED, ERROR = range(9, 14)

# Versions of memberlist's protocol (lowest, highest, current) and of the data in it. Members refuse
# a node whose current version is not supported by all of them.
VERSIONS = bytes((1, 5, 2, 0, 0, 0))
# Maximum messages in one compound message, because their number is one byte.
PARTS_MAX = 255


class Address(NamedTuple):
    """The address of a member, for both TCP and UDP."""

    ip: str
    port: int = limits.PORT


class Ping(Struct, frozen=True):
    """Asks whether `node` is there; "" means any node.

    The response goes to `source` or, if that is not given, to the sender.
    """

    sequence: int
    node: str
    source: Address | None = None


class IndirectPing(Struct, frozen=True):
    """Asks another member to ping `node` at `target`.

    With `nack`, it must report a missing response.
    """

    sequence: int
    node: str
    target: Address
    nack: bool = True


class Ack(Struct, frozen=True):
    """The response to a ping."""

    sequence: int


class Nack(Struct, frozen=True):
    """The response to an `IndirectPing` whose node did not respond."""

    sequence: int


class Alive(Struct, frozen=True):
    """`node` is alive at `address`. Only the node itself raises its incarnation number."""

    incarnation: int
    node: str
    address: Address
    meta: bytes = b""
    versions: bytes = VERSIONS


class Suspect(Struct, frozen=True):
    """`accuser` got no response from `node`."""

    incarnation: int
    node: str
    accuser: str


class Dead(Struct, frozen=True):
    """`node` failed. If it is its own accuser, it left on purpose."""

    incarnation: int
    node: str
    accuser: str


class NodeState(Struct, frozen=True):
    """What a `PushPull` says about one node; `state` is 0 alive, 1 suspect, 2 dead, 3 left."""

    node: str
    address: Address
    incarnation: int
    state: int
    meta: bytes = b""
    versions: bytes = VERSIONS


class PushPull(Struct, frozen=True):
    """The full state of the cluster, as one node knows it. Members exchange it regularly.

    `join`: the sender is new in the cluster. `user`: data of its network driver.
    """

    join: bool
    nodes: tuple[NodeState, ...]
    user: bytes = b""


class User(Struct, frozen=True):
    """Data of the engines' network drivers, which memberlist only transports."""

    data: bytes


class Failure(Struct, frozen=True):
    """The response to a request that was refused, with the reason. Only on TCP connections."""

    text: str


Message: TypeAlias = (
    Ping | IndirectPing | Ack | Nack | Alive | Suspect | Dead | PushPull | User | Failure
)


# Reading


class _Fields:
    """The fields of one received message. Missing fields or wrong types raise `BadMessage`."""

    def __init__(self, found: Any) -> None:
        if not isinstance(found, dict):
            raise BadMessage("not a map")
        self._found = found

    def number(self, name: bytes, bits: int = 32) -> int:
        value = self._found.get(name, 0)
        if not isinstance(value, int) or not 0 <= value < 1 << bits:
            raise BadMessage(f"{name.decode()} is not a number of {bits} bits")
        return int(value)

    def flag(self, name: bytes) -> bool:
        return self._found.get(name) is True

    def data(self, name: bytes, bytes_max: int) -> bytes:
        value = self._found.get(name)
        if value is None:
            return b""
        if not isinstance(value, bytes) or len(value) > bytes_max:
            raise BadMessage(f"{name.decode()} is not a string of at most {bytes_max} bytes")
        return value

    def node(self, name: bytes, *, named: bool = True) -> str:
        value = self.data(name, limits.NAME_MAX_BYTES).decode(errors="replace")
        if named and not value:
            raise BadMessage(f"{name.decode()} is empty")
        return value

    def versions(self) -> bytes:
        found = self.data(b"Vsn", 6)
        return found if len(found) == 6 else VERSIONS

    def address(self, ip: bytes, port: bytes) -> Address:
        raw = self.data(ip, 16)
        try:
            found = ip_address(raw)
        except ValueError:
            raise BadMessage(f"{ip.decode()} is not an address") from None
        if isinstance(found, IPv6Address) and found.ipv4_mapped is not None:
            found = found.ipv4_mapped
        number = self.number(port, 16)
        if found.is_multicast or found.is_unspecified or not number:
            raise BadMessage(f"{found} port {number} is not an address of a node")
        return Address(str(found), number)


def _ping(fields: _Fields) -> Ping:
    asked = fields.data(b"SourceAddr", 16)
    source = fields.address(b"SourceAddr", b"SourcePort") if asked else None
    return Ping(fields.number(b"SeqNo"), fields.node(b"Node", named=False), source)


def _indirect_ping(fields: _Fields) -> IndirectPing:
    target = fields.address(b"Target", b"Port")
    node = fields.node(b"Node", named=False)
    return IndirectPing(fields.number(b"SeqNo"), node, target, fields.flag(b"Nack"))


def _alive(fields: _Fields) -> Alive:
    return Alive(
        fields.number(b"Incarnation"),
        fields.node(b"Node"),
        fields.address(b"Addr", b"Port"),
        fields.data(b"Meta", limits.META_MAX_BYTES),
        fields.versions(),
    )


def _suspect(fields: _Fields) -> Suspect:
    return Suspect(fields.number(b"Incarnation"), fields.node(b"Node"), fields.node(b"From"))


def _dead(fields: _Fields) -> Dead:
    return Dead(fields.number(b"Incarnation"), fields.node(b"Node"), fields.node(b"From"))


def _node_state(fields: _Fields) -> NodeState:
    return NodeState(
        fields.node(b"Name"),
        fields.address(b"Addr", b"Port"),
        fields.number(b"Incarnation"),
        fields.number(b"State", 8),
        fields.data(b"Meta", limits.META_MAX_BYTES),
        fields.versions(),
    )


_READERS: dict[int, Callable[[_Fields], Message]] = {
    PING: _ping,
    INDIRECT_PING: _indirect_ping,
    ACK: lambda fields: Ack(fields.number(b"SeqNo")),
    NACK: lambda fields: Nack(fields.number(b"SeqNo")),
    ALIVE: _alive,
    SUSPECT: _suspect,
    DEAD: _dead,
    ERROR: lambda fields: Failure(fields.data(b"Error", 1 << 10).decode(errors="replace")),
}


class _Maps:
    """Reads msgpack maps one after the other, and the bytes that follow them.

    No message has lists, or maps in a map. They are refused at once: msgpack would need seconds for
    millions of them, in which even other threads stand still.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._finished = 0  # maps that are complete, since the last call of `next`
        self._unpacker = msgpack.Unpacker(
            raw=True,
            max_buffer_size=max(len(data), 1),
            max_array_len=0,
            max_map_len=limits.FIELDS_MAX,
            object_hook=self._finish,
        )
        self._unpacker.feed(data)

    def _finish(self, found: dict[Any, Any]) -> dict[Any, Any]:
        self._finished += 1
        if self._finished > 1:
            raise ValueError("a map in a map")
        return found

    def next(self) -> _Fields:
        self._finished = 0
        try:
            return _Fields(self._unpacker.unpack())
        except (msgpack.UnpackException, ValueError, RecursionError) as error:
            raise BadMessage(f"no msgpack: {type(error).__name__}") from None

    def rest(self, size: int) -> bytes:
        start = self._unpacker.tell()
        found = self._data[start : start + size]
        if len(found) != size:
            raise BadMessage("a message ends early")
        return found


def read_packet(data: bytes) -> list[Message]:
    """Return the messages in a decrypted packet, in order. Unknown types are left out.

    Raises `BadMessage`: if one part is malformed, the whole packet is dropped.
    """
    unpacked = _unpack(data, [limits.INFLATED_PACKET_MAX_BYTES], 0)
    found = list(islice(unpacked, limits.PACKET_MESSAGES_MAX + 1))
    if len(found) > limits.PACKET_MESSAGES_MAX:
        raise BadMessage(f"more than {limits.PACKET_MESSAGES_MAX} messages in a packet")
    return found


def _unpack(data: bytes, budget: list[int], depth: int) -> Iterator[Message]:
    if depth >= limits.NESTING_MAX:
        raise BadMessage(f"more than {limits.NESTING_MAX} messages inside each other")
    if not data:
        raise BadMessage("an empty message")
    kind, body = data[0], data[1:]
    if kind == COMPOUND:
        for part in _parts(body):
            yield from _unpack(part, budget, depth + 1)
    elif kind == COMPRESSED:
        inflated = _inflated(body, budget[0])
        budget[0] -= len(inflated)  # one limit for all compressed parts together
        yield from _unpack(inflated, budget, depth + 1)
    elif kind == CHECKSUMMED:
        if len(body) < 4 or zlib.crc32(body[4:]) != int.from_bytes(body[:4], "big"):
            raise BadMessage("wrong checksum")
        yield from _unpack(body[4:], budget, depth + 1)
    elif kind == USER:
        yield User(body)
    elif kind in _READERS:
        yield _READERS[kind](_Maps(body).next())


def _inflated(body: bytes, bytes_max: int) -> bytes:
    fields = _Maps(body).next()
    if fields.number(b"Algo") != 0:
        raise BadMessage("unknown compression")
    return decompress(fields.data(b"Buf", len(body)), bytes_max)


def _parts(body: bytes) -> Iterator[bytes]:
    count = body[0] if body else 0
    start = 1 + 2 * count
    if len(body) < start:
        raise BadMessage("a compound message ends early")
    for (size,) in struct.iter_unpack(">H", body[1:start]):
        if start + size > len(body):
            raise BadMessage("a compound message ends early")
        yield body[start : start + size]
        start += size


def read_stream(data: bytes) -> Message:
    """Decode the decrypted message of a TCP connection. Raises `BadMessage`."""
    if data[:1] == bytes((COMPRESSED,)):
        data = _inflated(data[1:], limits.STREAM_MAX_BYTES)
    kind, maps = data[:1], _Maps(data[1:])
    if kind == bytes((PUSH_PULL,)):
        return _push_pull(maps)
    if kind == bytes((USER,)):
        return User(maps.rest(maps.next().number(b"UserMsgLen")))
    if kind and kind[0] in (PING, ACK, ERROR):
        return _READERS[kind[0]](maps.next())
    raise BadMessage(f"no message for a stream: type {kind.hex()}")


def _push_pull(maps: _Maps) -> PushPull:
    head = maps.next()
    count, size = head.number(b"Nodes"), head.number(b"UserStateLen")
    if count > limits.MEMBERS_MAX:
        raise BadMessage(f"more than {limits.MEMBERS_MAX} nodes")
    nodes = tuple(_node_state(maps.next()) for _ in range(count))
    return PushPull(head.flag(b"Join"), nodes, maps.rest(size))


# Writing


def _map(kind: int, **fields: Any) -> bytes:
    return bytes((kind,)) + _packed(fields)


def _packed(fields: dict[str, Any]) -> bytes:
    packed: bytes = msgpack.packb(fields, use_bin_type=False)
    return packed


def write(message: Message) -> bytes:
    """Encode a message. The form is the same in packets and on TCP connections."""
    match message:
        case Ping():
            return _map(PING, Node=message.node, SeqNo=message.sequence)
        case IndirectPing():
            address = {"Port": message.target.port, "Target": _raw(message.target)}
            fields = {"Nack": message.nack, "Node": message.node, "SeqNo": message.sequence}
            return _map(INDIRECT_PING, **fields, **address)
        case Ack():
            return _map(ACK, Payload=None, SeqNo=message.sequence)
        case Nack():
            return _map(NACK, SeqNo=message.sequence)
        case Alive():
            return _map(
                ALIVE, Incarnation=message.incarnation, Node=message.node, **_of_node(message)
            )
        case Suspect():
            return _accusation(SUSPECT, message)
        case Dead():
            return _accusation(DEAD, message)
        case User():
            return bytes((USER,)) + message.data
        case PushPull():
            return _write_push_pull(message)
        case Failure():
            return _map(ERROR, Error=message.text)


def write_user_stream(data: bytes) -> bytes:
    """Encode a message of the network drivers for a TCP connection; its length comes first."""
    return _map(USER, UserMsgLen=len(data)) + data


def compound(parts: Sequence[bytes]) -> bytes:
    """Combine encoded messages, at most `PARTS_MAX`, into one."""
    sizes = struct.pack(f">{len(parts)}H", *map(len, parts))
    return bytes((COMPOUND, len(parts))) + sizes + b"".join(parts)


def _accusation(kind: int, message: Suspect | Dead) -> bytes:
    fields = {"From": message.accuser, "Incarnation": message.incarnation, "Node": message.node}
    return _map(kind, **fields)


def _raw(address: Address) -> bytes:
    return ip_address(address.ip).packed


def _of_node(message: Alive | NodeState) -> dict[str, Any]:
    return {
        "Addr": _raw(message.address),
        "Meta": message.meta,
        "Port": message.address.port,
        "Vsn": message.versions,
    }


def _write_push_pull(message: PushPull) -> bytes:
    head = {"Join": message.join, "Nodes": len(message.nodes), "UserStateLen": len(message.user)}
    return b"".join((_map(PUSH_PULL, **head), *map(_write_state, message.nodes), message.user))


# Each exchange contains all nodes, and most of them have not changed since the last one.
@lru_cache(limits.MEMBERS_MAX)
def _write_state(node: NodeState) -> bytes:
    fields = {"Incarnation": node.incarnation, "Name": node.node, "State": node.state}
    return _packed({**fields, **_of_node(node)})
