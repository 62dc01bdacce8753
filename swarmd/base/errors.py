"""The error classes. A caller decides by class, never by code or text.

    SwarmError                 code UNKNOWN: anything without a better class
    ├── InvalidArgument        the request can never succeed in this form
    ├── NotFound               the named object does not exist
    ├── AlreadyExists          the name or id is taken
    ├── FailedPrecondition     the current state does not allow it
    ├── PermissionDenied       the caller may not do this
    ├── Unauthenticated        the caller could not be identified
    ├── ResourceExhausted      a limit is reached
    ├── Aborted                the component is stopped or was interrupted
    ├── Unimplemented          the peer or this version does not offer it
    ├── Unavailable            try again, perhaps on another manager
    ├── DeadlineExceeded       the time limit was reached
    ├── OutOfRange             outside the range that is kept
    ├── Conflict               stale object version (code UNKNOWN, as SwarmKit managers answer)
    └── NotLeader              leadership is missing or was lost (code UNKNOWN, as in SwarmKit)
    InvariantViolation         a bug; ends the process, never sent to a client

Each interface translates errors in one place: `swarmd.transport.rpc` to a gRPC status,
`swarmd.engineapi` to an HTTP status. The code numbers are those of gRPC.
"""

from __future__ import annotations

import enum
from typing import ClassVar


class Code(enum.IntEnum):
    """gRPC status codes, by number."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @property
    def go_name(self) -> str:
        """Return the name as grpc-go prints it ("Canceled" with one l). Scripts match on it."""
        if self in (Code.OK, Code.CANCELLED):
            return {Code.OK: "OK", Code.CANCELLED: "Canceled"}[self]
        return "".join(word.capitalize() for word in self.name.split("_"))


class SwarmError(Exception):
    """An expected error, with the code and text that a caller sees."""

    code: Code = Code.UNKNOWN

    def __init__(self, message: str = "") -> None:
        super().__init__(message)
        self.message = message

    @property
    def status_text(self) -> str:
        """Return the error as grpc-go prints it. Scripts match on it."""
        return f"rpc error: code = {self.code.go_name} desc = {self.message}"


class InvalidArgument(SwarmError):
    """The request can never succeed in this form."""

    code = Code.INVALID_ARGUMENT


class NotFound(SwarmError):
    """The named object does not exist."""

    code = Code.NOT_FOUND


class AlreadyExists(SwarmError):
    """The name or id is taken."""

    code = Code.ALREADY_EXISTS


class FailedPrecondition(SwarmError):
    """The current state of the cluster does not allow the request."""

    code = Code.FAILED_PRECONDITION


class PermissionDenied(SwarmError):
    """The caller may not do this."""

    code = Code.PERMISSION_DENIED


class Unauthenticated(SwarmError):
    """The caller could not be identified."""

    code = Code.UNAUTHENTICATED


class ResourceExhausted(SwarmError):
    """A limit is reached."""

    code = Code.RESOURCE_EXHAUSTED


class Aborted(SwarmError):
    """The component is stopped, or the call was interrupted."""

    code = Code.ABORTED


class Unimplemented(SwarmError):
    """The peer, or this version, does not offer the call."""

    code = Code.UNIMPLEMENTED


class Unavailable(SwarmError):
    """The request cannot be answered now. Try again, perhaps on another manager."""

    code = Code.UNAVAILABLE


class DeadlineExceeded(SwarmError):
    """The time limit of the call was reached."""

    code = Code.DEADLINE_EXCEEDED


class OutOfRange(SwarmError):
    """The requested position (of a log, for example) is not in the range that is kept."""

    code = Code.OUT_OF_RANGE


class Internal(SwarmError):
    """The peer reports an internal error."""

    code = Code.INTERNAL


class Conflict(SwarmError):
    """The object has changed since the version that the caller read."""

    def __init__(self, message: str = "update out of sequence") -> None:
        super().__init__(message)


NO_LEADER = (
    "The swarm does not have a leader. It's possible that too few managers are online. "
    "Make sure more than half of the managers are online."
)
LOST_LEADERSHIP = "raft: failed to process the request: node lost leader status"


class NotLeader(SwarmError):
    """The request needs the leader, and this member is not, or no longer, the leader."""

    def __init__(self, message: str = LOST_LEADERSHIP) -> None:
        super().__init__(message)


class InvariantViolation(Exception):
    """A bug in swarmd. Only the top level catches it, and ends the process."""


def invariant(condition: bool, message: str) -> None:
    """Raise `InvariantViolation` unless `condition` is true. Also works under `python -O`."""
    if not condition:
        raise InvariantViolation(message)


class _Codes:
    by_code: ClassVar[dict[Code, type[SwarmError]]] = {
        cls.code: cls
        for cls in (
            InvalidArgument,
            NotFound,
            AlreadyExists,
            FailedPrecondition,
            PermissionDenied,
            Unauthenticated,
            ResourceExhausted,
            Aborted,
            Unimplemented,
            Unavailable,
            DeadlineExceeded,
            OutOfRange,
            Internal,
        )
    }


def error_for(code: int, message: str) -> SwarmError:
    """Return the error that a peer has sent as gRPC status `code` with the text `message`."""
    known = Code(code) if code in Code._value2member_map_ else Code.UNKNOWN
    cls = _Codes.by_code.get(known)
    if cls is not None:
        return cls(message)
    error = SwarmError(message)
    error.code = known
    return error
