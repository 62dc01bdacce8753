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
    __slots__ = ("services", "former_services", "networks")
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    FORMER_SERVICES_FIELD_NUMBER: _ClassVar[int]
    NETWORKS_FIELD_NUMBER: _ClassVar[int]
    services: _containers.RepeatedCompositeFieldContainer[NamedService]
    former_services: _containers.RepeatedCompositeFieldContainer[NamedService]
    networks: _containers.RepeatedCompositeFieldContainer[AllocatedNetwork]
    def __init__(self, services: _Optional[_Iterable[_Union[NamedService, _Mapping]]] = ..., former_services: _Optional[_Iterable[_Union[NamedService, _Mapping]]] = ..., networks: _Optional[_Iterable[_Union[AllocatedNetwork, _Mapping]]] = ...) -> None: ...

class AllocatedNetwork(_message.Message):
    __slots__ = ("id", "attachable", "nodes")
    ID_FIELD_NUMBER: _ClassVar[int]
    ATTACHABLE_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    id: str
    attachable: bool
    nodes: _containers.RepeatedCompositeFieldContainer[AttachedNode]
    def __init__(self, id: _Optional[str] = ..., attachable: _Optional[bool] = ..., nodes: _Optional[_Iterable[_Union[AttachedNode, _Mapping]]] = ...) -> None: ...

class AttachedNode(_message.Message):
    __slots__ = ("host", "address", "down")
    HOST_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    DOWN_FIELD_NUMBER: _ClassVar[int]
    host: str
    address: str
    down: bool
    def __init__(self, host: _Optional[str] = ..., address: _Optional[str] = ..., down: _Optional[bool] = ...) -> None: ...

class NamedService(_message.Message):
    __slots__ = ("network_id", "names", "virtual_ip", "service_id", "hostname", "ports")
    NETWORK_ID_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    VIRTUAL_IP_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    PORTS_FIELD_NUMBER: _ClassVar[int]
    network_id: str
    names: _containers.RepeatedScalarFieldContainer[str]
    virtual_ip: str
    service_id: str
    hostname: str
    ports: _containers.RepeatedCompositeFieldContainer[MeshPort]
    def __init__(self, network_id: _Optional[str] = ..., names: _Optional[_Iterable[str]] = ..., virtual_ip: _Optional[str] = ..., service_id: _Optional[str] = ..., hostname: _Optional[str] = ..., ports: _Optional[_Iterable[_Union[MeshPort, _Mapping]]] = ...) -> None: ...

class MeshPort(_message.Message):
    __slots__ = ("protocol", "target", "published", "host_address")
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PUBLISHED_FIELD_NUMBER: _ClassVar[int]
    HOST_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    protocol: int
    target: int
    published: int
    host_address: str
    def __init__(self, protocol: _Optional[int] = ..., target: _Optional[int] = ..., published: _Optional[int] = ..., host_address: _Optional[str] = ...) -> None: ...
