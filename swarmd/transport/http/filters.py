"""The `filters` of list requests: reading both JSON forms, and matching values.

``{"key": {"value": true}}`` is what current clients send, ``{"key": ["value"]}`` what old ones
did. Values of one key are OR, keys are AND.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping

from swarmd.gocompat.jsontext import decode, decoding_error, kind_of
from swarmd.gocompat.regexp import matcher
from swarmd.transport.http.errors import bad_request


class Filters:
    """The content of a `filters` parameter: for each key its values, in the order given."""

    __slots__ = ("_matchers", "_values")

    def __init__(self, values: Mapping[str, Iterable[str]] | None = None) -> None:
        self._values = {key: list(dict.fromkeys(items)) for key, items in (values or {}).items()}
        self._matchers: dict[str, Callable[[str], bool]] = {}

    @classmethod
    def parse(cls, text: str) -> Filters:
        """Read the `filters` query value. Raises ValueError with the error text of Go's decoder."""
        return cls(_read(text) if text else None)

    def __contains__(self, key: str) -> bool:
        return key in self._values

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def get(self, key: str) -> list[str]:
        """Return the values of `key`; empty when there are none."""
        return self._values.get(key, [])

    def check(self, accepted: frozenset[str]) -> None:
        """Raise a 400 `HTTPError` if the request has filters whose keys are not in `accepted`."""
        for key in self._values:
            if key not in accepted:
                raise bad_request(f"Invalid filter '{key}'")

    def labels(self, key: str) -> dict[str, str]:
        """Return the values of the filter `key` (``name`` or ``name=value``) as a map of labels.

        Without ``=`` the value is empty.
        """
        out: dict[str, str] = {}
        for item in self.get(key):
            name, _, value = item.partition("=")
            out[name] = value
        return out

    def exact(self, key: str, value: str) -> bool:
        """True if the filter `key` has no values, or if one of them equals `value`."""
        values = self.get(key)
        return not values or value in values

    def fuzzy(self, key: str, value: str) -> bool:
        """True if the filter `key` has no values, or if `value` starts with one of them."""
        values = self.get(key)
        return not values or any(value.startswith(item) for item in values)

    def matches(self, key: str, value: str) -> bool:
        """True if the filter `key` has no values, or if one of them matches `value`.

        A value matches if it is equal, or a regular expression for `value`.
        """
        values = self.get(key)
        if not values or value in values:
            return True
        if key not in self._matchers:
            self._matchers[key] = matcher(values)
        return self._matchers[key](value)

    def has_labels(self, key: str, labels: Mapping[str, str]) -> bool:
        """True if `labels` has every ``name`` or ``name=value`` that the filter `key` asks for."""
        for item in self.get(key):
            name, equals, value = item.partition("=")
            if name not in labels or (equals and labels[name] != value):
                return False
        return True


def _read(text: str) -> dict[str, list[str]]:
    """Parse the JSON `text` of a `filters` parameter. Returns the values by key.

    Each key has either of two forms: `{"value": true}`, or `["value"]` as old clients send it.
    """
    try:
        raw = decode(text)
    except json.JSONDecodeError as error:
        raise ValueError(decoding_error(error)) from None
    except RecursionError:
        raise ValueError("exceeded max depth") from None
    if raw is None:
        return {}
    if not isinstance(raw, dict):
        raise _wrong(raw, "map[string]map[string]bool")
    return {key: _read_values(items) for key, items in raw.items()}


def _read_values(items: object) -> list[str]:
    if items is None:
        return []
    if isinstance(items, dict):
        for flag in items.values():
            if flag is not None and not isinstance(flag, bool):
                raise _wrong(flag, "bool")
        return list(items)
    if isinstance(items, list) and all(item is None or isinstance(item, str) for item in items):
        return [item or "" for item in items]  # Go reads null as an empty string
    raise _wrong(items, "map[string]bool")


def _wrong(value: object, wanted: str) -> ValueError:
    return ValueError(f"json: cannot unmarshal {kind_of(value)} into Go value of type {wanted}")
