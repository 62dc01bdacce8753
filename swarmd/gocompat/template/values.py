"""The values a template works on, and how Go would name, test and print them.

Python types represent Go types: str, bool, int, float, None (nil), Mapping (map with string keys),
Sequence (slice), and `Struct` for anything with named fields.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias, TypeGuard

Value: TypeAlias = object


class TemplateMethod:
    """A method that takes arguments. As a field of a `Struct`, it can be called in a template."""

    __slots__ = ("function",)

    def __init__(self, function: Callable[..., Value]) -> None:
        self.function = function


class Struct:
    """A value with a fixed set of fields, like a struct in Go. `type_name` is its type in Go.

    A callable field is a method without arguments and is called when the field is read. `source` is
    the plain value that the struct was made from, for functions that encode the whole value.
    """

    __slots__ = ("fields", "source", "type_name")

    def __init__(
        self, type_name: str, fields: Mapping[str, Value] | None = None, source: Value = None
    ) -> None:
        self.type_name = type_name
        self.fields: Mapping[str, Value] = fields or {}
        self.source = source

    def get(self, name: str) -> Value:
        """Return field `name`, or the result if it is a method.

        Raises KeyError for an unknown name.
        """
        found = self.fields[name]
        return found() if callable(found) else found


class NilPointer:
    """A nil pointer to a struct. Reading one of its fields is an error."""

    __slots__ = ("type_name",)

    def __init__(self, type_name: str) -> None:
        self.type_name = type_name


def is_sequence(value: Value) -> TypeGuard[Sequence[Value]]:
    """Whether Go would call the value a slice or array (strings are not)."""
    return isinstance(value, Sequence) and not isinstance(value, str | bytes)


def type_name(value: Value) -> str:
    """Return the type as Go's %T prints it."""
    if isinstance(value, Struct | NilPointer):
        return value.type_name
    names: tuple[tuple[type | tuple[type, ...], str], ...] = (
        (bool, "bool"),
        (str, "string"),
        (int, "int"),
        (float, "float64"),
    )
    for kind, name in names:
        if isinstance(value, kind):
            return name
    if isinstance(value, Mapping):
        strings = bool(value) and all(isinstance(item, str) for item in value.values())
        return "map[string]string" if strings or not value else "map[string]interface {}"
    if is_sequence(value):
        return "[]interface {}"
    return "<nil>"


def truth(value: Value) -> bool:
    """Whether `if` takes the value as true: not for false, 0, nil and anything of length zero."""
    if isinstance(value, Struct | NilPointer):
        return isinstance(value, Struct)
    return bool(value)


def number_text(value: float) -> str:
    """Write a float as Go's %v and %g do: the fewest digits, an exponent from 1e6 on."""
    from decimal import Decimal  # its import would delay every command of swarmctl

    if value != value or value in (float("inf"), float("-inf")):
        return {float("inf"): "+Inf", float("-inf"): "-Inf"}.get(value, "NaN")
    sign, digits, exponent = Decimal(repr(value)).normalize().as_tuple()
    shown = "".join(map(str, digits)) or "0"
    point = len(shown) + int(exponent)
    if value == 0:
        return "-0" if sign else "0"
    if not -4 <= point - 1 < 6:
        tail = "." + shown[1:] if len(shown) > 1 else ""
        text = f"{shown[0]}{tail}e{'-' if point - 1 < 0 else '+'}{abs(point - 1):02d}"
    elif point <= 0:
        text = "0." + "0" * -point + shown
    elif point >= len(shown):
        text = shown + "0" * (point - len(shown))
    else:
        text = shown[:point] + "." + shown[point:]
    return ("-" if sign else "") + text


def show(value: Value, nil: str = "<nil>") -> str:
    """Write a value as Go's %v does. `nil` is the text for None."""
    if value is None:
        return nil
    if isinstance(value, NilPointer):
        return "<nil>"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return number_text(value)
    if isinstance(value, Struct):
        return "{" + " ".join(show(value.get(name)) for name in value.fields) + "}"
    if isinstance(value, Mapping):
        return "map[" + " ".join(f"{k}:{show(value[k])}" for k in sorted(value)) + "]"
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return "[" + " ".join(show(item) for item in value) + "]"
    return str(value)
