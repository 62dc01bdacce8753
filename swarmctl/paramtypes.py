"""Parameter types that read values as docker's flags do, with its error texts."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Sequence
from ipaddress import ip_network
from typing import Any

import click

from swarmd.gocompat.durations import parse_duration
from swarmd.gocompat.strconv import INT64_MAX, INT64_MIN, UINT64_MAX, parse_float, parse_int

_SIZES = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40, "p": 1 << 50}


class Parsed(click.ParamType[Any]):
    """A type whose values come from `parse`, which raises ValueError with the reason.

    `name` is the value's word in the help.
    """

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name, self._parse = name, parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse a text. Other values, such as defaults, are returned unchanged."""
        try:
            return self._parse(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(str(error), param, ctx)


def integer(low: int, high: int) -> Callable[[str], int]:
    """Return a parser for numbers from `low` to `high`.

    It reads Go's literals, such as `0x10`, and raises ValueError with the texts of Go's strconv.
    """
    return lambda text: parse_int(text, low, high, literal=True)


def size(text: str) -> int:
    """Return the number of bytes that a text like `64m`, `1.5GiB` or `100` means.

    Units are powers of 1024, as in docker's `--limit-memory`. Raises ValueError for any other text.
    """
    found = re.fullmatch(r"(.*[0-9. ])([^0-9. ]*)", text, re.DOTALL)
    if found is None:
        raise ValueError(f"invalid size: '{text}'")
    number = parse_float(found[1].removesuffix(" "))
    if number < 0:
        raise ValueError(f"invalid size: '{text}'")
    unit = found[2].lower()
    if unit in ("", "b"):
        return int(number)
    if unit[0] not in _SIZES or unit[1:] not in ("", "b", "ib"):
        raise ValueError(f"invalid suffix: '{unit}'")
    return int(number * _SIZES[unit[0]])


def _duration_with_days(text: str) -> int:
    """Return the nanoseconds in a Go duration that may begin with whole days: `90d`, `1d12h`."""
    found = re.fullmatch(r"([0-9]{1,5})d([0-9].*)?", text)
    if found is None:
        return parse_duration(text)
    return int(found[1]) * parse_duration("24h") + parse_duration(found[2] or "0")


def _network(text: str) -> str:
    """Return a CIDR prefix in canonical form."""
    if "/" not in text:
        raise ValueError(f"invalid string being converted to CIDR: {text}")
    try:
        return str(ip_network(text.strip(), strict=False))
    except ValueError:
        raise ValueError(f"invalid string being converted to CIDR: {text}") from None


def _networks(text: str) -> list[str]:
    return [_network(part) for part in text.split(",")]


def strings(text: str) -> list[str]:
    """Split one line of CSV into its fields."""
    return next(csv.reader([text]), [])


def _label(text: str) -> str:
    key = text.partition("=")[0].lstrip(" \t")
    if not key:
        raise ValueError(f"invalid label '{text}': empty name")
    if " " in key or "\t" in key:
        raise ValueError(f"label '{key}' contains whitespaces")
    return text


def _filter(text: str) -> tuple[str, str] | None:
    if not text:
        return None
    name, equals, value = text.partition("=")
    if not equals:
        raise ValueError("bad format of filter (expected name=value)")
    return name.strip().lower(), value.strip()


def _pem_text(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="surrogateescape") as file:
            text = file.read()
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise ValueError(f"open {path}: {reason}") from None
    return text


_PEM = re.compile(r"-----BEGIN ([^-\n]+)-----\n.*?\n-----END \1-----", re.DOTALL)


def _pem_file(path: str) -> str:
    text = _pem_text(path)
    if not _PEM.search(text):
        raise ValueError("file contents must be in PEM format")
    return text


def _external_ca(text: str) -> dict[str, Any]:
    """Parse `protocol=cfssl,url=https://...[,cacert=FILE][,key=value]...`."""
    options: dict[str, str] = {}
    found: dict[str, Any] = {}
    for part in strings(text):
        key, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"invalid field '{part}' must be a key=value pair")
        if key.lower() == "protocol":
            if value.lower() != "cfssl":
                raise ValueError(f"unrecognized external CA protocol {value}")
            found["Protocol"] = "cfssl"
        elif key.lower() == "url":
            found["URL"] = value
        elif key.lower() == "cacert":
            found["CACert"] = _external_cert(value)
        else:
            options[key] = value
    for key, word in (("Protocol", "protocol"), ("URL", "url")):
        if key not in found:
            raise ValueError(f"the external-ca option needs a {word}= parameter")
    cert = found.pop("CACert", "")
    return {**found, **({"Options": options} if options else {}), "CACert": cert}


def _external_cert(path: str) -> str:
    try:
        text = _pem_text(path)
    except ValueError as error:
        raise ValueError(f"unable to read CA cert for external CA: {error}") from None
    if not _PEM.search(text):
        raise ValueError("CA cert for external CA must be in PEM format")
    return text


def _node_addr(text: str) -> str:
    """Parse `<ip|interface>[:port]`. Missing parts are those of 0.0.0.0:2377."""
    default_host, default_port = "0.0.0.0", "2377"
    addr = text.removeprefix("tcp://")
    if not addr:
        if "://" in text or not text:
            return f"{default_host}:{default_port}"
        raise ValueError(f"invalid proto, expected tcp: {text}")
    if "://" in addr:
        raise ValueError(f"invalid proto, expected tcp: {text}")
    bracketed = re.fullmatch(r"\[([^\]]*)\](?::(\d*))?", addr)
    if bracketed:
        host, port = f"[{bracketed[1]}]", bracketed[2] or ""
    elif addr.count(":") <= 1:
        host, _, port = addr.partition(":")
    else:
        raise ValueError(f"invalid bind address format: {text}")
    if port and not port.isdigit():
        raise ValueError(f"invalid bind address format: {text}")
    return f"{host or default_host}:{port or default_port}"


CSV = Parsed("strings", strings)  # a list for each use
LABEL = Parsed("label", _label)
KEY_VALUE = Parsed("key=value", str)
FILTER = Parsed("filter", _filter)  # (name, value); None for an empty text
DURATION = Parsed("duration", parse_duration)  # nanoseconds
DAYS = Parsed("duration", _duration_with_days)  # nanoseconds
INT = Parsed("int", integer(INT64_MIN, INT64_MAX))
UINT = Parsed("uint", integer(0, UINT64_MAX))
UINT32 = Parsed("uint32", integer(0, 2**32 - 1))
CIDRS = Parsed("cidrs", _networks)  # a list for each use
NODE_ADDR = Parsed("node-addr", _node_addr)
EXTERNAL_CA = Parsed("external-ca", _external_ca)  # the API's ExternalCA object
PEM_FILE = Parsed("pem-file", _pem_file)  # the file's text


def pairs(entries: Sequence[str]) -> dict[str, str]:
    """Return `key=value` texts as a dictionary. Without `=` the value is empty."""
    return {key: value for key, _, value in (entry.partition("=") for entry in entries)}
