"""Reads Docker Engine's options for overlay networks, which `GET /info` does not report.

The engine publishes its command line through Go's `expvar`. The options are either on that command
line or in the configuration file that it names.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from msgspec import Struct

from swarmd.base.errors import SwarmError
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.dialect import Dialect
from swarmd.worker.networks.overlay import MTU_OPTION

DEFAULT_FILE = "/etc/docker/daemon.json"
TIMEOUT_SECONDS = 2.0
_MTU_RANGE = range(576, 65536)


class EngineOptions(Struct, frozen=True):
    """The engine's settings, from its flags and its configuration file."""

    overlay_mtu: int = 0  # from `default-network-opts`; 0 if that has none
    iptables: bool = True
    problem: str = ""  # for the user: why the file's options are unknown


def read_options(command_line: Sequence[str]) -> EngineOptions:
    """Return the options of the `dockerd` that was started with `command_line`."""
    path = Path([DEFAULT_FILE, *_values(command_line, "--config-file")][-1])
    config, problem = {}, ""
    try:
        config = dict(json.loads(path.read_bytes().strip() or b"{}"))
    except (OSError, ValueError, TypeError) as error:
        if not (isinstance(error, FileNotFoundError) and str(path) == DEFAULT_FILE):
            problem = (
                f"swarmd cannot read the engine's configuration {path} ({error}), so overlay "
                "networks ignore its default-network-opts: let swarmd read the file, or create "
                f"networks with the option {MTU_OPTION}"
            )
    flags = _values(command_line, "--default-network-opt")
    mtus = [flag.removeprefix(f"overlay={MTU_OPTION}=") for flag in flags]
    with suppress(LookupError, TypeError):
        mtus.append(str(config["default-network-opts"]["overlay"][MTU_OPTION]))
    valid = [int(text) for text in mtus if text.isdecimal() and int(text) in _MTU_RANGE]
    is_off = config.get("iptables") is False or "--iptables=false" in command_line
    return EngineOptions(valid[-1] if valid else 0, not is_off, problem)


def _values(command_line: Sequence[str], flag: str) -> Iterator[str]:
    for previous, word in pairwise(command_line):
        if previous == flag or word.startswith(f"{flag}="):
            yield word.removeprefix(f"{flag}=")


class EngineOptionsReader:
    """Follows the options of this node's engine, which change only when it restarts."""

    def __init__(self, engine: EngineConnector) -> None:
        self._engine = engine
        self._asked: Dialect | None = None  # a new object after each restart of the engine
        self._command_line: Sequence[str] = ()
        self.options = EngineOptions()

    async def refresh(self) -> None:
        """Update `options`. If the engine does not respond, its last command line is used."""
        with suppress(SwarmError, HTTPError, LookupError, TypeError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_SECONDS):
                dialect = await self._engine.dialect()
                if dialect is not self._asked and dialect.has_debug_vars:
                    self._command_line = (await self._engine.calls().get("/debug/vars"))["cmdline"]
                self._asked = dialect
        self.options = read_options(self._command_line)
