from swarmd.api.pb import options_pb2 as _options_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class WatchNamesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WatchNamesResponse(_message.Message):
    __slots__ = ("services",)
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    services: _containers.RepeatedCompositeFieldContainer[NamedService]
    def __init__(self, services: _Optional[_Iterable[_Union[NamedService, _Mapping]]] = ...) -> None: ...

class NamedService(_message.Message):
    __slots__ = ("network_id", "names", "virtual_ip")
    NETWORK_ID_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    VIRTUAL_IP_FIELD_NUMBER: _ClassVar[int]
    network_id: str
    names: _containers.RepeatedScalarFieldContainer[str]
    virtual_ip: str
    def __init__(self, network_id: _Optional[str] = ..., names: _Optional[_Iterable[str]] = ..., virtual_ip: _Optional[str] = ...) -> None: ...
