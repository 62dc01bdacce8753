"""Read the JSON of requests as Go's decoder does.

A name that matches exactly comes first, then one that differs in case. Unknown fields are ignored,
and null means absent. A field of the wrong type is refused with Go's error text.
"""

from __future__ import annotations

from swarmd.engineapi.errors import HTTPError
from swarmd.gocompat.jsontext import kind_of


class WrongType(HTTPError):
    """A JSON value of the wrong type: 400."""

    def __init__(self, message: str) -> None:
        super().__init__(400, message)


class Fields:
    """One JSON object of a request. Each method reads one field."""

    __slots__ = ("_folded", "_raw", "path")

    def __init__(self, raw: object, path: str) -> None:
        if raw is None:
            raw = {}
        if not isinstance(raw, dict):
            raise WrongType(f"json: cannot unmarshal {kind_of(raw)} into Go value of type {path}")
        self._raw: dict[str, object] = raw
        self._folded: dict[str, object] | None = None
        self.path = path

    def get(self, name: str) -> object:
        """Return the decoded value of the field `name`, or None if absent."""
        raw = self._raw
        if name in raw:
            return raw[name]
        if self._folded is None:
            self._folded = {key.lower(): value for key, value in raw.items()}
        return self._folded.get(name.lower())

    def _wrong(self, name: str, value: object, wanted: str) -> Exception:
        return WrongType(
            f"json: cannot unmarshal {kind_of(value)} into Go struct field "
            f"{self.path}.{name} of type {wanted}"
        )

    def text(self, name: str) -> str:
        """Return the string in the field `name`; "" if absent.

        Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None:
            return ""
        if not isinstance(value, str):
            raise self._wrong(name, value, "string")
        return value

    def flag(self, name: str) -> bool:
        """Return the boolean in the field `name`; False if absent."""
        return self.maybe_flag(name) is True

    def maybe_flag(self, name: str) -> bool | None:
        """Return the boolean in the field `name`, or None if absent.

        Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None or isinstance(value, bool):
            return value
        raise self._wrong(name, value, "bool")

    def number(self, name: str, kind: str = "int64") -> int:
        """Return the integer in the field `name`; 0 if absent.

        It must be in the range of Go's type `kind`.
        """
        return self.maybe_number(name, kind) or 0

    def maybe_number(self, name: str, kind: str = "int64") -> int | None:
        """Return the integer in the field `name`, or None if absent.

        It must be in the range of Go's type `kind`. Raises `WrongType` for any other value.
        """
        value = self.get(name)
        if value is None:
            return None
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            raise self._wrong(name, value, kind)
        low, high = _RANGES[kind]
        if isinstance(value, float) or not low <= value <= high:
            raise WrongType(
                f"json: cannot unmarshal number {value} into Go struct field "
                f"{self.path}.{name} of type {kind}"
            )
        return value

    def real(self, name: str) -> float:
        """Return the floating point number in the field `name`; 0 if absent.

        Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None:
            return 0.0
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            raise self._wrong(name, value, "float32")
        if abs(value) > _FLOAT32_MAX:
            raise self._wrong(name, value, "float32")
        return float(value)

    def strings(self, name: str) -> list[str] | None:
        """Return the list of strings in the field `name`, or None if absent.

        Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None:
            return None
        if not isinstance(value, list):
            raise self._wrong(name, value, "[]string")
        texts = ["" if item is None else item for item in value]
        for item in texts:
            if not isinstance(item, str):
                raise self._wrong(name, item, "string")
        return texts

    def mapping(self, name: str) -> dict[str, str]:
        """Return the map of strings in the field `name`; empty if absent.

        Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None:
            return {}
        if not isinstance(value, dict):
            raise self._wrong(name, value, "map[string]string")
        for key, item in value.items():
            if item is None:
                value = {**value, key: ""}
            elif not isinstance(item, str):
                raise self._wrong(name, item, "string")
        return value

    def child(self, name: str) -> Fields:
        """Return the object in the field `name`; one without fields if absent."""
        return self.maybe_child(name) or Fields({}, f"{self.path}.{name}")

    def maybe_child(self, name: str) -> Fields | None:
        """Return the object in the field `name`, or None if absent.

        Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None:
            return None
        if not isinstance(value, dict):
            raise self._wrong(name, value, name)
        return Fields(value, f"{self.path}.{name}")

    def children(self, name: str) -> list[Fields]:
        """Return the list of objects in the field `name`; empty if absent.

        A null item is an object without fields. Raises `WrongType` for another type.
        """
        value = self.get(name)
        if value is None:
            return []
        if not isinstance(value, list):
            raise self._wrong(name, value, f"[]{name}")
        return [Fields(item, f"{self.path}.{name}") for item in value]


def fields_of(raw: object, type_name: str) -> Fields:
    """Return a whole request body as `Fields`.

    If it is not a JSON object, the error text names `type_name`, the Go type with its package. That
    error is a `WrongType`.
    """
    if raw is not None and not isinstance(raw, dict):
        raise WrongType(f"json: cannot unmarshal {kind_of(raw)} into Go value of type {type_name}")
    return Fields(raw, type_name.rpartition(".")[2])


_FLOAT32_MAX = 3.4028235e38
_RANGES: dict[str, tuple[int, int]] = {
    "int": (-(1 << 63), (1 << 63) - 1),
    "int64": (-(1 << 63), (1 << 63) - 1),
    "int32": (-(1 << 31), (1 << 31) - 1),
    "uint32": (0, (1 << 32) - 1),
    "uint64": (0, (1 << 64) - 1),
}
