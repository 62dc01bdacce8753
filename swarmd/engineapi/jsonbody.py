"""Decode the JSON of requests, with the error texts of the decoder in Docker Engine."""

from __future__ import annotations

import json
from typing import Any

from swarmd.engineapi.errors import bad_request
from swarmd.gocompat.jsontext import TRUNCATED, decode, decoding_error


def media_type(content_type: str) -> str:
    """Return a Content-Type without its parameters."""
    return content_type.split(";", 1)[0].strip().lower()


def decode_json(body: bytes, *, strict: bool) -> Any:
    """Return the value in a request body. Raises a 400 `HTTPError`.

    Engines before 23.0 (not `strict`) read one value and ignore what follows it.
    """
    if not body.strip():
        raise bad_request("got EOF while reading request body")
    begin = "invalid JSON: " if strict else ""
    try:
        if strict:
            return decode(body.decode(json.detect_encoding(body)))
        return decode(body.decode("utf-8", "replace").lstrip(" \t\r\n"), first=True)
    except UnicodeDecodeError:
        raise bad_request("invalid JSON: invalid UTF-8 in request body") from None
    except json.JSONDecodeError as error:
        raise bad_request(f"{begin}{_body_error(error)}") from None


def has_more_values(value: Any, values_max: int) -> bool:
    """Whether decoded JSON has more than `values_max` values. Stops counting at that limit."""
    values = [value]
    for item in values:
        if isinstance(item, dict | list):
            if len(values) + len(item) > values_max:
                return True
            values += item.values() if isinstance(item, dict) else item
    return False


def _body_error(error: json.JSONDecodeError) -> str:
    text = decoding_error(error)
    if text == TRUNCATED:
        return "unexpected EOF"
    return "unexpected content after JSON" if error.msg == "Extra data" else text
