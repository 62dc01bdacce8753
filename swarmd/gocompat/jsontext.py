"""Read and write JSON as Go does, and give the error texts of Go's decoder."""

from __future__ import annotations

import re
from json import JSONDecodeError, JSONDecoder, JSONEncoder
from typing import Any

TRUNCATED = "unexpected end of JSON input"
_encode = JSONEncoder(ensure_ascii=False, separators=(",", ":"), check_circular=False).encode
_PIECES = r'"(?:[^"\\]|\\.)*"|[{}\[\],:]|[^\s"{}\[\],:]+'
# An escaped backslash, an escaped surrogate pair, or (as group 1) half a pair.
_SURROGATES = (
    r"\\(?:\\|u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}"
    r"|(u[dD][89a-fA-F][0-9a-fA-F]{2}))"
)
_decoder = JSONDecoder()


def decode(text: str, *, first: bool = False) -> Any:
    """Return the value in a JSON text. Raises JSONDecodeError.

    With `first`, the text must begin with the value, and what follows it is ignored. Half a
    surrogate pair becomes U+FFFD, as in Go, because neither UTF-8 nor protobuf can hold it.
    """
    if "\\" in text and ("\\ud" in text or "\\uD" in text):
        text = re.sub(_SURROGATES, lambda found: "\\ufffd" if found[1] else found[0], text)
    try:
        return _decoder.raw_decode(text)[0] if first else _decoder.decode(text)
    except JSONDecodeError:
        raise
    except ValueError:
        # Python refuses integers with thousands of digits. Go accepts them in members it ignores.
        # The slower decoder is used only for such texts.
        slow = JSONDecoder(parse_int=_int_or_infinity)
        return slow.raw_decode(text)[0] if first else slow.decode(text)


def _int_or_infinity(digits: str) -> int | float:
    try:
        return int(digits)
    except ValueError:
        return float(digits)


def encode(value: object) -> str:
    """Return compact JSON. Characters beyond ASCII are written as they are."""
    return _encode(value).replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")


def escape_html(text: str) -> str:
    """Escape `<`, `>` and `&` in JSON text, as Go's encoder does."""
    for char in "<>&":
        text = text.replace(char, f"\\u{ord(char):04x}")
    return text


def compact(raw: str) -> str:
    """Remove white space from JSON text, and change nothing else."""
    return "".join(re.findall(_PIECES, raw))


def indent(raw: str, step: str = "    ") -> str:
    """Spread JSON text over lines, each level indented by one more `step`.

    Values and the order of keys stay unchanged.
    """
    out: list[str] = []
    depth = 0
    pieces = re.findall(_PIECES, raw)
    for number, piece in enumerate(pieces):
        after = pieces[number + 1] if number + 1 < len(pieces) else ""
        before = pieces[number - 1] if number else ""
        if piece in "{[" and after not in ("}", "]"):
            depth += 1
            out.append(piece + "\n" + step * depth)
        elif piece in "}]" and before not in ("{", "["):
            depth -= 1
            out.append("\n" + step * depth + piece)
        elif piece == ",":
            out.append(",\n" + step * depth)
        elif piece == ":":
            out.append(": ")
        else:
            out.append(piece)
    return "".join(out)


def kind_of(value: object) -> str:
    """Return Go's name for the type of a decoded JSON value, such as `string` or `array`."""
    kinds = ((bool, "bool"), (int | float, "number"), (str, "string"), (list, "array"))
    return next((word for kind, word in kinds if isinstance(value, kind)), "object")


def decoding_error(error: JSONDecodeError) -> str:
    """Return the error text of Go's decoder for a text that is not valid JSON."""
    if error.pos >= len(error.doc.rstrip()):
        return TRUNCATED
    # Go names the byte at which it stops, printed as the character with that number.
    byte = repr(chr(error.doc[error.pos].encode("utf-8", "surrogatepass")[0]))
    where = (
        "after top-level value" if error.msg == "Extra data" else "looking for beginning of value"
    )
    return f"invalid character {byte} {where}"
