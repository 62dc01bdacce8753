"""Talks to systemd: its readiness protocol (sd_notify(3)), and whether it shuts the host down."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess

SYSTEMCTL_TIMEOUT_SECONDS = 2.0


def notify(state: str) -> bool:
    """Send `state` ("READY=1", "STOPPING=1", ...). False when systemd does not listen."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return False
    address = "\0" + path[1:] if path.startswith("@") else path
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
            sock.connect(address)
            sock.sendall(state.encode())
    except OSError:
        return False
    return True


async def is_host_stopping() -> bool:
    """True if systemd runs this daemon and is shutting the host down; False if that is unknown."""
    if not os.environ.get("NOTIFY_SOCKET"):
        return False
    try:
        result = await asyncio.to_thread(
            subprocess.run,
            ["systemctl", "is-system-running"],
            capture_output=True,
            timeout=SYSTEMCTL_TIMEOUT_SECONDS,
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return result.stdout.strip() == b"stopping"
