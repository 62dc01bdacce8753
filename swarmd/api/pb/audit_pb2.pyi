from swarmd.api.pb import options_pb2 as _options_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AuditQuery(_message.Message):
    __slots__ = ("user", "objects", "since_millis", "until_millis", "changed_service", "limit", "forward", "after", "verify")
    class AfterEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    USER_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    SINCE_MILLIS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MILLIS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_SERVICE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    FORWARD_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    user: str
    objects: _containers.RepeatedScalarFieldContainer[str]
    since_millis: int
    until_millis: int
    changed_service: str
    limit: int
    forward: bool
    after: _containers.ScalarMap[str, int]
    verify: bool
    def __init__(self, user: _Optional[str] = ..., objects: _Optional[_Iterable[str]] = ..., since_millis: _Optional[int] = ..., until_millis: _Optional[int] = ..., changed_service: _Optional[str] = ..., limit: _Optional[int] = ..., forward: _Optional[bool] = ..., after: _Optional[_Mapping[str, int]] = ..., verify: _Optional[bool] = ...) -> None: ...

class AuditExcerpt(_message.Message):
    __slots__ = ("log", "lines", "truncated", "position", "first", "last", "hash", "problems", "gaps", "error")
    LOG_FIELD_NUMBER: _ClassVar[int]
    LINES_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    GAPS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    log: str
    lines: _containers.RepeatedScalarFieldContainer[bytes]
    truncated: bool
    position: int
    first: int
    last: int
    hash: str
    problems: _containers.RepeatedScalarFieldContainer[str]
    gaps: _containers.RepeatedScalarFieldContainer[str]
    error: str
    def __init__(self, log: _Optional[str] = ..., lines: _Optional[_Iterable[bytes]] = ..., truncated: _Optional[bool] = ..., position: _Optional[int] = ..., first: _Optional[int] = ..., last: _Optional[int] = ..., hash: _Optional[str] = ..., problems: _Optional[_Iterable[str]] = ..., gaps: _Optional[_Iterable[str]] = ..., error: _Optional[str] = ...) -> None: ...

class AuditResponse(_message.Message):
    __slots__ = ("excerpts",)
    EXCERPTS_FIELD_NUMBER: _ClassVar[int]
    excerpts: _containers.RepeatedCompositeFieldContainer[AuditExcerpt]
    def __init__(self, excerpts: _Optional[_Iterable[_Union[AuditExcerpt, _Mapping]]] = ...) -> None: ...
