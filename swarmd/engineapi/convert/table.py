"""Tables that convert a protobuf message to the JSON of the REST API, and back.

    ULIMIT = Table(
        api.ContainerSpec.Ulimit,
        Field("Name", "name"),
        Field("Hard", "hard", always=True),
    )

The rows are in the order in which Docker Engine writes the fields. How a value is converted follows
from its type in the message's descriptor: see `codecs.for_type`. An irregular field has a `Codec`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter, methodcaller
from typing import Any, Generic, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from msgspec import Struct

from swarmd.engineapi.convert import codecs
from swarmd.engineapi.convert.codecs import Codec
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields

M = TypeVar("M", bound=Message)
_Function = Callable[[Any], Any]


class Field(Struct, frozen=True):
    """One row of a table. By default, empty values and unset messages are not in the JSON."""

    name: str
    """The key in the JSON."""
    path: str = ""
    """The field of the message, such as `annotations.name`. Without one, only `show` is used."""
    codec: Codec | Table[Any] | None = None
    """For a field that holds one or more messages, their table."""
    always: bool = False
    """Show the value even if it is empty, as Go does for structs and without `omitempty`."""
    null: bool = False
    """Show null instead of leaving the field out."""
    since: tuple[int, int] = (0, 0)
    """The API version that introduced the field: see `Table.drop_newer`."""
    show: Callable[[Any], Any] | None = None
    """Computes the JSON value from the whole message. None leaves the field out."""


class Table(Generic[M]):
    """The conversion of one type of message in both directions."""

    def __init__(
        self,
        message: type[M],
        *rows: Field,
        finish: Callable[[Fields, M], None] | None = None,
        needs: str = "",
    ) -> None:
        """`finish` checks or completes a message that was read.

        `needs` names a field or oneof: in lists, items that do not have it are not shown.
        """
        self._message, self._rows, self._finish, self._needs = message, rows, finish, needs
        self._writers = [(row.name, row.null, *_writer(message, row)) for row in rows]
        self._readers = [(row, _codec(message, row).read) for row in rows if row.path]

    def show(self, message: M) -> Json:
        """Return `message` as JSON."""
        out = {}
        for name, null, is_set, get, show in self._writers:
            value = show(get(message)) if is_set is None or is_set(message) else None
            if value is not None or null:
                out[name] = value
        return out

    def show_all(self, messages: Iterable[M]) -> list[Json] | None:
        """Return a list of messages as JSON; None if there is nothing to show."""
        needs = self._needs
        return [self.show(item) for item in messages if not needs or item.HasField(needs)] or None

    def read(self, fields: Fields) -> M:
        """Return the message in a JSON object of a request. Raises `HTTPError` if it is invalid."""
        values: dict[str, Any] = {}
        for row, read in self._readers:
            *parents, last = row.path.split(".")
            target = values
            for parent in parents:
                target = target.setdefault(parent, {})
            target[last] = read(fields, row.name)  # None leaves the field unset
        message = self._message(**values)
        if self._finish is not None:
            self._finish(fields, message)
        return message

    def read_child(self, fields: Fields, name: str) -> M | None:
        """Return the message in the field `name`, or None if it is absent."""
        child = fields.maybe_child(name)
        return None if child is None else self.read(child)

    def read_all(self, fields: Fields, name: str) -> list[M]:
        """Return the list of messages in the field `name`."""
        return [self.read(child) for child in fields.children(name)]

    def drop_newer(self, message: M, version: tuple[int, int]) -> None:
        """Clear the fields that a client of API `version` cannot know, also in nested messages."""
        present: dict[str, Any] = {field.name: value for field, value in message.ListFields()}
        for row in self._rows:
            if version < row.since:
                message.ClearField(row.path)
            elif isinstance(row.codec, Table) and row.path in present:
                value = present[row.path]
                for child in [value] if isinstance(value, Message) else value:
                    row.codec.drop_newer(child, version)


def _descriptor(message: type[Message], path: str) -> Any:
    """Return the descriptor of the field at `path`. Raises KeyError if there is no such field."""
    parent: Any = message.DESCRIPTOR
    for name in path.split("."):
        field = parent.fields_by_name[name]
        parent = field.message_type
    return field


def _codec(message: type[Message], row: Field) -> Codec:
    field, table = _descriptor(message, row.path), row.codec
    if not isinstance(table, Table):
        return table or codecs.for_type(field)
    if field.is_repeated:
        return Codec(table.show_all, table.read_all)
    if row.always:
        return Codec(table.show, lambda fields, name: table.read(fields.child(name)))
    return Codec(table.show, table.read_child)


def _writer(message: type[Message], row: Field) -> tuple[_Function | None, _Function, _Function]:
    """Return how a row is shown: whether its value is set, how to get it, and how to convert it.

    The first is None for a row that is always shown. These functions run for each field of
    thousands of tasks, so they are built-in ones where possible.
    """
    if row.show is not None:
        return None, lambda message: message, row.show
    field = _descriptor(message, row.path)
    get, show = attrgetter(row.path), _codec(message, row).show
    if row.always or field.type == FieldDescriptor.TYPE_ENUM:  # the value 0 has a word, too
        return None, get, show
    if field.message_type is not None and not field.is_repeated:
        return methodcaller("HasField", row.path), get, show
    return get, get, show  # an empty value is false
