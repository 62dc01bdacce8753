from swarmd.api.pb import options_pb2 as _options_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class WatchNoticesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WatchNoticesResponse(_message.Message):
    __slots__ = ("notice",)
    NOTICE_FIELD_NUMBER: _ClassVar[int]
    notice: bytes
    def __init__(self, notice: _Optional[bytes] = ...) -> None: ...

class ListenRequestsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AgentRequest(_message.Message):
    __slots__ = ("exec_id", "stats", "volume_operation_id")
    EXEC_ID_FIELD_NUMBER: _ClassVar[int]
    STATS_FIELD_NUMBER: _ClassVar[int]
    VOLUME_OPERATION_ID_FIELD_NUMBER: _ClassVar[int]
    exec_id: str
    stats: bool
    volume_operation_id: str
    def __init__(self, exec_id: _Optional[str] = ..., stats: _Optional[bool] = ..., volume_operation_id: _Optional[str] = ...) -> None: ...

class ExecSpec(_message.Message):
    __slots__ = ("task_id", "command", "env", "user", "dir", "stdin", "terminal")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    ENV_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    DIR_FIELD_NUMBER: _ClassVar[int]
    STDIN_FIELD_NUMBER: _ClassVar[int]
    TERMINAL_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    command: _containers.RepeatedScalarFieldContainer[str]
    env: _containers.RepeatedScalarFieldContainer[str]
    user: str
    dir: str
    stdin: bool
    terminal: TerminalSize
    def __init__(self, task_id: _Optional[str] = ..., command: _Optional[_Iterable[str]] = ..., env: _Optional[_Iterable[str]] = ..., user: _Optional[str] = ..., dir: _Optional[str] = ..., stdin: _Optional[bool] = ..., terminal: _Optional[_Union[TerminalSize, _Mapping]] = ...) -> None: ...

class TerminalSize(_message.Message):
    __slots__ = ("rows", "columns")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    rows: int
    columns: int
    def __init__(self, rows: _Optional[int] = ..., columns: _Optional[int] = ...) -> None: ...

class AcceptExecRequest(_message.Message):
    __slots__ = ("exec_id",)
    EXEC_ID_FIELD_NUMBER: _ClassVar[int]
    exec_id: str
    def __init__(self, exec_id: _Optional[str] = ...) -> None: ...

class ExecInput(_message.Message):
    __slots__ = ("exec_id", "spec", "stdin", "resize", "signal")
    EXEC_ID_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    STDIN_FIELD_NUMBER: _ClassVar[int]
    RESIZE_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    exec_id: str
    spec: ExecSpec
    stdin: bytes
    resize: TerminalSize
    signal: str
    def __init__(self, exec_id: _Optional[str] = ..., spec: _Optional[_Union[ExecSpec, _Mapping]] = ..., stdin: _Optional[bytes] = ..., resize: _Optional[_Union[TerminalSize, _Mapping]] = ..., signal: _Optional[str] = ...) -> None: ...

class ExecOutput(_message.Message):
    __slots__ = ("exec_id", "stdout", "stderr", "window", "signal_error", "exit_code", "error")
    EXEC_ID_FIELD_NUMBER: _ClassVar[int]
    STDOUT_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_ERROR_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    exec_id: str
    stdout: bytes
    stderr: bytes
    window: int
    signal_error: str
    exit_code: int
    error: str
    def __init__(self, exec_id: _Optional[str] = ..., stdout: _Optional[bytes] = ..., stderr: _Optional[bytes] = ..., window: _Optional[int] = ..., signal_error: _Optional[str] = ..., exit_code: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class SendExecInputResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PublishExecOutputResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Usage(_message.Message):
    __slots__ = ("nano_cpus", "memory_bytes", "pids")
    NANO_CPUS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    PIDS_FIELD_NUMBER: _ClassVar[int]
    nano_cpus: int
    memory_bytes: int
    pids: int
    def __init__(self, nano_cpus: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., pids: _Optional[int] = ...) -> None: ...

class ReportStatsRequest(_message.Message):
    __slots__ = ("host", "tasks")
    class TasksEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Usage
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Usage, _Mapping]] = ...) -> None: ...
    HOST_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    host: Usage
    tasks: _containers.MessageMap[str, Usage]
    def __init__(self, host: _Optional[_Union[Usage, _Mapping]] = ..., tasks: _Optional[_Mapping[str, Usage]] = ...) -> None: ...

class ReportStatsResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetStatsRequest(_message.Message):
    __slots__ = ("node_ids", "service_ids")
    NODE_IDS_FIELD_NUMBER: _ClassVar[int]
    SERVICE_IDS_FIELD_NUMBER: _ClassVar[int]
    node_ids: _containers.RepeatedScalarFieldContainer[str]
    service_ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, node_ids: _Optional[_Iterable[str]] = ..., service_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class GetStatsResponse(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStats]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeStats, _Mapping]]] = ...) -> None: ...

class NodeStats(_message.Message):
    __slots__ = ("node_id", "hostname", "capacity", "error", "usage", "tasks")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    CAPACITY_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    hostname: str
    capacity: Usage
    error: str
    usage: Usage
    tasks: _containers.RepeatedCompositeFieldContainer[TaskStats]
    def __init__(self, node_id: _Optional[str] = ..., hostname: _Optional[str] = ..., capacity: _Optional[_Union[Usage, _Mapping]] = ..., error: _Optional[str] = ..., usage: _Optional[_Union[Usage, _Mapping]] = ..., tasks: _Optional[_Iterable[_Union[TaskStats, _Mapping]]] = ...) -> None: ...

class TaskStats(_message.Message):
    __slots__ = ("task_id", "name", "service_id", "usage", "limits")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ID_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    name: str
    service_id: str
    usage: Usage
    limits: Usage
    def __init__(self, task_id: _Optional[str] = ..., name: _Optional[str] = ..., service_id: _Optional[str] = ..., usage: _Optional[_Union[Usage, _Mapping]] = ..., limits: _Optional[_Union[Usage, _Mapping]] = ...) -> None: ...

class VolumeOperation(_message.Message):
    __slots__ = ("action", "node_id", "volume", "transfer_id", "labels", "stack", "is_final", "replaces", "records")
    class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        LIST: _ClassVar[VolumeOperation.Action]
        INSPECT: _ClassVar[VolumeOperation.Action]
        EXPORT: _ClassVar[VolumeOperation.Action]
        IMPORT: _ClassVar[VolumeOperation.Action]
        SEND: _ClassVar[VolumeOperation.Action]
        RECEIVE: _ClassVar[VolumeOperation.Action]
        KEEP: _ClassVar[VolumeOperation.Action]
        DISCARD: _ClassVar[VolumeOperation.Action]
        REMOVE: _ClassVar[VolumeOperation.Action]
        HAND_OVER: _ClassVar[VolumeOperation.Action]
    LIST: VolumeOperation.Action
    INSPECT: VolumeOperation.Action
    EXPORT: VolumeOperation.Action
    IMPORT: VolumeOperation.Action
    SEND: VolumeOperation.Action
    RECEIVE: VolumeOperation.Action
    KEEP: VolumeOperation.Action
    DISCARD: VolumeOperation.Action
    REMOVE: VolumeOperation.Action
    HAND_OVER: VolumeOperation.Action
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ACTION_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    VOLUME_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_ID_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    STACK_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    action: VolumeOperation.Action
    node_id: str
    volume: str
    transfer_id: str
    labels: _containers.ScalarMap[str, str]
    stack: str
    is_final: bool
    replaces: bool
    records: bytes
    def __init__(self, action: _Optional[_Union[VolumeOperation.Action, str]] = ..., node_id: _Optional[str] = ..., volume: _Optional[str] = ..., transfer_id: _Optional[str] = ..., labels: _Optional[_Mapping[str, str]] = ..., stack: _Optional[str] = ..., is_final: _Optional[bool] = ..., replaces: _Optional[bool] = ..., records: _Optional[bytes] = ...) -> None: ...

class AcceptVolumeOperationRequest(_message.Message):
    __slots__ = ("operation_id",)
    OPERATION_ID_FIELD_NUMBER: _ClassVar[int]
    operation_id: str
    def __init__(self, operation_id: _Optional[str] = ...) -> None: ...

class VolumeInput(_message.Message):
    __slots__ = ("operation", "data")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    operation: VolumeOperation
    data: bytes
    def __init__(self, operation: _Optional[_Union[VolumeOperation, _Mapping]] = ..., data: _Optional[bytes] = ...) -> None: ...

class VolumeOutput(_message.Message):
    __slots__ = ("operation_id", "info", "data", "is_busy", "done", "error")
    OPERATION_ID_FIELD_NUMBER: _ClassVar[int]
    INFO_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IS_BUSY_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    operation_id: str
    info: VolumeFacts
    data: bytes
    is_busy: bool
    done: bool
    error: str
    def __init__(self, operation_id: _Optional[str] = ..., info: _Optional[_Union[VolumeFacts, _Mapping]] = ..., data: _Optional[bytes] = ..., is_busy: _Optional[bool] = ..., done: _Optional[bool] = ..., error: _Optional[str] = ...) -> None: ...

class VolumeFacts(_message.Message):
    __slots__ = ("sizes", "free_bytes", "labels", "has_options", "writers", "left_out", "is_spare")
    class SizesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SIZES_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    HAS_OPTIONS_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    IS_SPARE_FIELD_NUMBER: _ClassVar[int]
    sizes: _containers.ScalarMap[str, int]
    free_bytes: int
    labels: _containers.ScalarMap[str, str]
    has_options: bool
    writers: _containers.RepeatedScalarFieldContainer[str]
    left_out: _containers.RepeatedScalarFieldContainer[str]
    is_spare: bool
    def __init__(self, sizes: _Optional[_Mapping[str, int]] = ..., free_bytes: _Optional[int] = ..., labels: _Optional[_Mapping[str, str]] = ..., has_options: _Optional[bool] = ..., writers: _Optional[_Iterable[str]] = ..., left_out: _Optional[_Iterable[str]] = ..., is_spare: _Optional[bool] = ...) -> None: ...

class PublishVolumeOutputResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetVolumeSizesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetVolumeSizesResponse(_message.Message):
    __slots__ = ("nodes",)
    class NodesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: VolumeFacts
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[VolumeFacts, _Mapping]] = ...) -> None: ...
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.MessageMap[str, VolumeFacts]
    def __init__(self, nodes: _Optional[_Mapping[str, VolumeFacts]] = ...) -> None: ...

class VolumeCopyRequest(_message.Message):
    __slots__ = ("volume", "node_id", "stack")
    VOLUME_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    STACK_FIELD_NUMBER: _ClassVar[int]
    volume: str
    node_id: str
    stack: str
    def __init__(self, volume: _Optional[str] = ..., node_id: _Optional[str] = ..., stack: _Optional[str] = ...) -> None: ...

class RemoveVolumeCopyResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MoveVolumeRequest(_message.Message):
    __slots__ = ("volume", "source_id", "target_id")
    VOLUME_FIELD_NUMBER: _ClassVar[int]
    SOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    TARGET_ID_FIELD_NUMBER: _ClassVar[int]
    volume: str
    source_id: str
    target_id: str
    def __init__(self, volume: _Optional[str] = ..., source_id: _Optional[str] = ..., target_id: _Optional[str] = ...) -> None: ...

class TransferResponse(_message.Message):
    __slots__ = ("transfer_id", "left_out")
    TRANSFER_ID_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    transfer_id: str
    left_out: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, transfer_id: _Optional[str] = ..., left_out: _Optional[_Iterable[str]] = ...) -> None: ...
