"""Read and write numbers, booleans and quoted strings as Go's package strconv does.

Text that cannot be read raises ValueError with Go's text, which docker's clients show unchanged.
"""

from __future__ import annotations

import re

INT64_MIN, INT64_MAX, UINT64_MAX = -(2**63), 2**63 - 1, 2**64 - 1
# Maximum digits of a number. Longer ones exceed every range, and Python refuses very long texts.
_DIGITS_MAX = 1000
# Text, not a compiled pattern: `swarmctl` imports this module for every command.
_DECIMAL = r"[+-]?[0-9]+"
_LITERAL = r"(?i)[+-]?(?:[1-9][0-9]*|0[0-7]*|0x[0-9a-f]+|0b[01]+|0o[0-7]+)"
_PREFIXED = r"(?i)[+-]?0[xbo]"
_FLOAT = r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?"
_ESCAPES = {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_ESCAPES |= {"\v": "\\v", "\\": "\\\\", '"': '\\"'}


def quote(text: str | bytes) -> str:
    """Quote a text as Go's %q: double quotes, escapes, other printable characters as they are."""
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    return '"' + "".join([_quoted(char) for char in text]) + '"'


def _quoted(char: str) -> str:
    if char in _ESCAPES:
        return _ESCAPES[char]
    if char.isprintable():
        return char
    code = ord(char)
    if 0xDC80 <= code <= 0xDCFF:  # a byte that is not valid UTF-8
        code -= 0xDC00
        return f"\\x{code:02x}"
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def parse_bool(text: str) -> bool:
    """Read `true`, `T`, `1`, ... and their opposites.

    Raises `ValueError` with the message of Go's strconv for any other text.
    """
    if text in ("1", "t", "T", "TRUE", "true", "True"):
        return True
    if text in ("0", "f", "F", "FALSE", "false", "False"):
        return False
    raise _syntax_error("ParseBool", text, "invalid syntax")


def parse_int(
    text: str, low: int = INT64_MIN, high: int = INT64_MAX, *, literal: bool = False
) -> int:
    """Read a whole number from `low` to `high`. A sign is allowed if `low` is negative.

    `literal` also accepts the forms of Go source code: `0x1f`, `0b11`, `0o17`, and `017` as octal.
    Raises `ValueError` with the message of Go's strconv for any other text.
    """
    plain = not literal and text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX
    if plain and low <= (number := int(text)) <= high:
        return number  # the usual case, without the cost of the checks below
    function = "ParseInt" if low < 0 else "ParseUint"
    body = text.replace("_", "") if literal and re.match(_PREFIXED, text) else text
    signed = body[:1] in ("+", "-")
    if not re.fullmatch(_LITERAL if literal else _DECIMAL, body) or (signed and low >= 0):
        raise _syntax_error(function, text, "invalid syntax")
    digits = body.lstrip("+-")
    base = 10 if not literal or digits == "0" else 8 if digits.isdigit() and digits[0] == "0" else 0
    number = int(body, base) if len(body) <= _DIGITS_MAX else high + 1
    if not low <= number <= high:
        raise _syntax_error(function, text, "value out of range")
    return number


def parse_float(text: str) -> float:
    """Read a decimal number, optionally with an exponent.

    Raises `ValueError` with the message of Go's strconv for any other text.
    """
    if not re.fullmatch(_FLOAT, text):
        raise _syntax_error("ParseFloat", text, "invalid syntax")
    return float(text)


def _syntax_error(function: str, text: str, why: str) -> ValueError:
    return ValueError(f"strconv.{function}: parsing {quote(text)}: {why}")
