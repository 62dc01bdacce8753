"""The table of all gRPC methods, read from the protobuf descriptors: names, types, permissions.

The descriptors do not say which services managers forward to the leader. This module lists them
(from the columns on_2377 and on_control_socket of tests/wire/facts/services.tsv).
"""

from __future__ import annotations

import functools
import importlib
import pkgutil
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, cast

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from msgspec import Struct

from swarmd.api import pb
from swarmd.api.pb import options_pb2
from swarmd.base.errors import Internal, InvariantViolation, invariant
from swarmd.base.parsing import parse

PACKAGE = "docker.swarmkit.v1"
OWN_PACKAGE = "swarmd.v1"  # the services that SwarmKit managers do not have
_PROXIED_ON_PORT = frozenset(
    ("CA", "NodeCA", "Dispatcher", "LogBroker", "RaftMembership", "ResourceAllocator")
) | {"AgentBroker", "TaskControl", "VolumeControl"}  # only swarmd has these three
_PROXIED_IN_PROCESS = (_PROXIED_ON_PORT - {"RaftMembership"}) | {"Control", "Logs"}
# Methods of Control whose names begin like this change nothing.
_READING = ("Get", "List")
# Only offered on port 2377: SwarmKit's control socket does not register these.
_PORT_ONLY = frozenset(("Raft", "RaftMembership"))
# Answered even without a leader. There may be none just because the vote of this caller is missing.
_WITHOUT_LEADER = frozenset(("RaftMembership/Join",))
_WORD_START = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


class Method(Struct, frozen=True):
    """One gRPC method: its names, message types and permissions, and who answers it."""

    service: str
    """Full name, "docker.swarmkit.v1.CA"."""
    name: str
    path: str
    """As on the wire, "/docker.swarmkit.v1.CA/GetUnlockKey"."""
    short: str
    """The name callers use, "CA/GetUnlockKey"."""
    request: type[Message]
    response: type[Message]
    client_streaming: bool
    server_streaming: bool
    roles: tuple[str, ...]
    """Roles (organisational units in the certificate) that may call it; empty if it is insecure."""
    insecure: bool
    """True when no certificate is needed."""
    proxied: bool
    """True when calls on port 2377 are forwarded to the leader, also by SwarmKit managers."""
    proxied_in_process: bool
    """True when this manager's own calls are forwarded to the leader."""
    in_process: bool
    """True when this manager can call the method itself, without the port."""
    without_leader: bool
    """True when the manager that was asked answers a proxied method while there is no leader."""
    reads: bool
    """True when the method only shows the cluster's state, which must then be current."""

    def parse(self, raw: bytes | None) -> Any:
        """Decode a response. Raises `Internal` if it is not valid, or missing (None)."""
        if raw is None:
            # A SwarmKit manager ends PublishLogs like this when it was told to `close`: OK, but no
            # message.
            raise Internal(f"{self.short}: ended without a response")
        try:
            return parse(self.response, raw)
        except DecodeError as error:
            raise Internal(f"{self.short}: the response cannot be read") from error

    @property
    def streaming(self) -> bool:
        """True when client or server sends a stream of messages."""
        return self.client_streaming or self.server_streaming


def python_name(name: str) -> str:
    """Convert a wire name to snake case: GetRootCACertificate -> get_root_ca_certificate."""
    return _WORD_START.sub("_", name).lower()


def _method(descriptor: MethodDescriptor) -> Method:
    service = descriptor.containing_service
    options = descriptor.GetOptions()
    # The stubs do not know the type of an extension field.
    extensions = cast(Mapping[object, Any], options.Extensions)
    rule = extensions[options_pb2.tls_authorization]
    invariant(
        rule.insecure or len(rule.roles) > 0,
        f"{descriptor.full_name} does not declare who may call it",
    )
    return Method(
        service=service.full_name,
        name=descriptor.name,
        path=f"/{service.full_name}/{descriptor.name}",
        short=f"{service.name}/{descriptor.name}",
        request=GetMessageClass(descriptor.input_type),
        response=GetMessageClass(descriptor.output_type),
        client_streaming=descriptor.client_streaming,
        server_streaming=descriptor.server_streaming,
        roles=tuple(rule.roles),
        insecure=rule.insecure,
        proxied=service.name in _PROXIED_ON_PORT,
        proxied_in_process=service.name in _PROXIED_IN_PROCESS,
        in_process=service.name not in _PORT_ONLY,
        without_leader=f"{service.name}/{descriptor.name}" in _WITHOUT_LEADER,
        reads=service.name == "Control" and descriptor.name.startswith(_READING),
    )


def _descriptors() -> Iterator[MethodDescriptor]:
    for module in sorted(info.name for info in pkgutil.iter_modules(pb.__path__)):
        if module.endswith("_pb2"):
            file = importlib.import_module(f"{pb.__name__}.{module}").DESCRIPTOR
            for service in file.services_by_name.values():
                yield from service.methods


@functools.cache
def table() -> Mapping[str, Method]:
    """Return every method of every service, by path."""
    return {method.path: method for method in map(_method, _descriptors())}


@functools.cache
def services() -> frozenset[str]:
    """Return the full names of all services in the descriptors."""
    return frozenset(method.service for method in table().values())


@functools.cache
def find(short: str) -> Method:
    """Return the method called `short`, written "Service/Method". Raises `KeyError` if unknown."""
    return table().get(f"/{OWN_PACKAGE}.{short}") or table()[f"/{PACKAGE}.{short}"]


@functools.cache
def _by_service() -> Mapping[str, Sequence[tuple[str, Method]]]:
    """Return for each service its methods, as pairs of Python name and method."""
    found: dict[str, list[tuple[str, Method]]] = {}
    for method in table().values():
        found.setdefault(method.service, []).append((python_name(method.name), method))
    return found


class Bound(Struct, frozen=True):
    """A method, and the function of a service object that handles its calls."""

    method: Method
    handler: Callable[..., Any]


def bind(service_objects: Sequence[object]) -> dict[str, Bound]:
    """Match service objects with the method table; returns the methods by path.

    Each object names its service in `SERVICE` and must have every method of that service, so that a
    missing one is noticed at start. Raises `InvariantViolation` if a method is missing or served
    twice.
    """
    bound: dict[str, Bound] = {}
    for item in service_objects:
        full_name = str(getattr(item, "SERVICE", ""))
        wanted = _by_service().get(full_name)
        invariant(wanted is not None, f"{type(item).__name__} names no known SERVICE")
        for name, method in wanted or ():
            handler = getattr(item, name, None)
            if handler is None:
                raise InvariantViolation(f"{type(item).__name__} lacks {method.short}")
            if method.path in bound:
                raise InvariantViolation(f"two objects serve {method.short}")
            bound[method.path] = Bound(method, handler)
    return bound
