"""Parameter types that only services have: ports, mounts, secrets, resources, ..."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable
from fractions import Fraction
from ipaddress import ip_address
from typing import Any

from swarmctl.commands.service import mounts, ports
from swarmctl.paramtypes import Parsed, integer, size, strings
from swarmd.gocompat.durations import parse_duration
from swarmd.gocompat.strconv import INT64_MAX, INT64_MIN, parse_float, quote

_LONG = re.compile(r"\w+=\w+(,\w+=\w+)*")
_LIMITS = frozenset(
    (
        *("core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile"),
        *("nproc", "rss", "rtprio", "rttime", "sigpending", "stack"),
    )
)


def _cpus(text: str) -> int:
    """Return nanoseconds of processor time per second, from a number of processors."""
    try:
        nanos = Fraction(text) * 10**9
    except (ValueError, ZeroDivisionError):
        raise ValueError(f"failed to parse {text} as a rational number") from None
    if nanos.denominator != 1:
        raise ValueError("value is too precise")
    return int(nanos)


def _positive(text: str) -> int:
    nanos = parse_duration(text)
    if nanos < 0:
        raise ValueError("duration cannot be negative")
    return nanos


def _words(text: str) -> list[str]:
    try:
        return shlex.split(text, comments=True)
    except ValueError:
        raise ValueError("EOF found when expecting closing quote") from None


def _preference(text: str) -> dict[str, Any]:
    strategy, equals, descriptor = text.partition("=")
    if not equals or not strategy:
        raise ValueError('placement preference must be of the format "<strategy>=<arg>"')
    if strategy != "spread":
        raise ValueError(f"unsupported placement preference {strategy} (only spread is supported)")
    return {"Spread": {"SpreadDescriptor": descriptor}}


def _ulimit(text: str) -> dict[str, Any]:
    name, equals, limits = text.partition("=")
    if not equals:
        raise ValueError(f"invalid ulimit argument: {text}")
    if name not in _LIMITS:
        raise ValueError(f"invalid ulimit type: {name}")
    parts = limits.split(":")
    if len(parts) > 2:
        raise ValueError(
            f"too many limit value arguments - {limits}, can only have up to two, `soft[:hard]`"
        )
    read = integer(INT64_MIN, INT64_MAX)
    hard, soft = read(parts[-1]), read(parts[0])
    problem = "ulimit soft limit must be less than or equal to hard limit"
    if hard != -1 and soft == -1:
        raise ValueError(f"{problem}: soft: -1 (unlimited), hard: {hard}")
    if hard != -1 and soft > hard:
        raise ValueError(f"{problem}: {soft} > {hard}")
    return {"Name": name, "Hard": hard, "Soft": soft}


def _env(text: str) -> str:
    """Return `NAME=value`. For a text without `=`, the value is that of our own environment.

    If it is not set there, the text is unchanged.
    """
    name, equals, _ = text.partition("=")
    if not name:
        raise ValueError(f"invalid environment variable: {text}")
    return text if equals or name not in os.environ else f"{name}={os.environ[name]}"


def _address(text: str) -> str:
    try:
        return str(ip_address(text.strip()))
    except ValueError:
        raise ValueError(f"IP address is not correctly formatted: {text}") from None


def _domain(text: str) -> str:
    text = text.strip(" ")
    part = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
    found = re.match(rf"(:?{part}(?:\.{part})*)\.?\s*$", text, re.ASCII)
    if text == ".":
        return text
    if found is None or not re.search("[a-zA-Z]", text) or len(found[1]) >= 255:
        raise ValueError(f"{text} is not a valid domain")
    return found[1]


def _host(text: str) -> str:
    """Convert `host:ip` or `host=ip` to `ip host`."""
    name, mark, address = text.partition("=")
    if not mark:
        name, mark, address = text.partition(":")
    if not mark or not name or ":" in name:
        raise ValueError(f"bad format for add-host: {quote(text)}")
    if address != "host-gateway":
        bracketed = len(address) > 2 and address.startswith("[") and address.endswith("]")
        address = address[1:-1] if bracketed else address
        try:
            _address(address)
        except ValueError:
            raise ValueError(f"invalid IP address in add-host: {quote(address)}") from None
    return f"{address} {name}"


def _generic(text: str) -> str:
    if "=" not in text:
        raise ValueError(f"invalid generic-resource format `{text}` expected `name=value`")
    return text


def _fields(text: str, error_format: str) -> list[tuple[str, str]]:
    """Split `key=value,...` into pairs; keys become lower case.

    `error_format` is the error text, with `{}` for the invalid field.
    """
    found = []
    for field in strings(text):
        key, equals, value = field.partition("=")
        if not equals or not key:
            raise ValueError(error_format.format(field))
        found.append((key.lower(), value))
    return found


def _reference(kind: str) -> Callable[[str], dict[str, Any]]:
    """Return a parser for a reference to a secret or config: name, and file in the container."""

    def parse(text: str) -> dict[str, Any]:
        file: dict[str, Any] = {"Name": "", "UID": "0", "GID": "0", "Mode": 0o444}
        source = ""
        if "=" not in text and len(strings(text)) == 1:
            source = strings(text)[0]
        for key, value in (
            () if source else _fields(text, "invalid field '{}' must be a key=value pair")
        ):
            if key in ("source", "src"):
                source = value
            elif key == "target":
                file["Name"] = value
            elif key in ("uid", "gid"):
                file[key.upper()] = value
            elif key == "mode":
                try:
                    file["Mode"] = integer(0, 2**32 - 1)(value)
                except ValueError as error:
                    raise ValueError(f"invalid mode specified: {error}") from None
            else:
                raise ValueError(f"invalid field in {kind} request: {key}")
        if not source:
            raise ValueError("source is required")
        file["Name"] = file["Name"] or source
        return {"File": file, f"{kind.title()}Name": source}

    return parse


def _network(text: str) -> dict[str, Any]:
    if not _LONG.search(text):
        return {"Target": text}
    found: dict[str, Any] = {"Target": ""}
    for key, value in _fields(text.lower(), "invalid field {}"):
        key, value = key.strip(), value.strip()
        if key == "name":
            found["Target"] = value
        elif key == "alias":
            found.setdefault("Aliases", []).append(value)
        elif key == "driver-opt":
            option, equals, setting = value.partition("=")
            if not equals or not option:
                raise ValueError("invalid key value pair format in driver options")
            found.setdefault("DriverOpts", {})[option.strip()] = setting.strip()
        elif key not in ("ip", "ip6", "mac-address", "link-local-ip", "gw-priority"):
            raise ValueError(f"invalid field key {key}")
    if not found["Target"]:
        raise ValueError("network name/id is not specified")
    return found


def _credentials(text: str) -> dict[str, str]:
    if not text:
        return {}
    for kind in ("config", "file", "registry"):
        if text.startswith(f"{kind}://"):
            return {kind.title(): text.removeprefix(f"{kind}://")}
    raise ValueError(
        'invalid credential spec: value must be prefixed with "config://", "file://", or '
        '"registry://"'
    )


CPUS = Parsed("decimal", _cpus)
BYTES = Parsed("bytes", size)
FLOAT = Parsed("float", parse_float)
POSITIVE = Parsed("duration", _positive)
WORDS = Parsed("command", _words)
PREFERENCE = Parsed("pref", _preference)
ULIMIT = Parsed("ulimit", _ulimit)
ENV = Parsed("env", _env)
ADDRESS = Parsed("ip", _address)
DOMAIN = Parsed("domain", _domain)
HOST = Parsed("host:ip", _host)
GENERIC = Parsed("name=value", _generic)
SECRET = Parsed("secret", _reference("secret"))
CONFIG = Parsed("config", _reference("config"))
NETWORK = Parsed("network", _network)
CREDENTIALS = Parsed("credential-spec", _credentials)
PORT = Parsed("port", ports.parse)
MOUNT = Parsed("mount", mounts.parse)
