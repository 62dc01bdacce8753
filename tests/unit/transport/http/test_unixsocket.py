"""Listening on a unix socket changes the umask, which all tasks and threads share."""

from __future__ import annotations

import asyncio
import stat
from contextlib import AsyncExitStack
from pathlib import Path

from swarmd.transport.http.unixsocket import listen_unix


async def test_a_directory_that_is_made_meanwhile_can_be_entered(tmp_path: Path) -> None:
    directory, path = tmp_path / "audit", tmp_path / "s"
    asyncio.get_running_loop().call_soon(directory.mkdir, 0o700)
    async with AsyncExitStack() as stack:
        await listen_unix(stack, asyncio.Protocol, str(path), 1)
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
