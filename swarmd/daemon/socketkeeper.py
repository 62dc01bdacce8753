"""A tiny process that keeps a listening socket open while swarmd is away.

Run as a script: `socketkeeper.py LISTENER_FD CONTROL_FD CONTROL_PATH`. Whoever connects to the
control socket is sent the listener. It ends when the file of the control socket is gone.
"""

import os
import socket
import sys

CHECK_SECONDS = 2.0


def keep(listener: int, control: socket.socket, path: str) -> None:
    """Hand `listener` to each client of `control`, for as long as `path` is that socket."""
    inode = os.stat(path).st_ino
    control.settimeout(CHECK_SECONDS)
    clients: list[
        socket.socket
    ] = []  # the newest stays open: swarmd detects our exit when it closes
    while os.path.exists(path) and os.stat(path).st_ino == inode:
        try:
            clients[:] = [control.accept()[0]]
            socket.send_fds(clients[0], [b"\0"], [listener])
        except OSError:
            continue


if __name__ == "__main__":
    keep(int(sys.argv[1]), socket.socket(fileno=int(sys.argv[2])), sys.argv[3])
