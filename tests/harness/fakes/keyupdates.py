"""A hostile TLS client: it requests new session keys without end, and never reads a response."""

from __future__ import annotations

import ctypes
import ctypes.util
import os
import socket
import threading
from pathlib import Path

import pytest

LIBRARY = ctypes.util.find_library("ssl")
REQUIRED = os.environ.get("SWARMD_REQUIRE_ENGINE") == "1"
needs_library = pytest.mark.skipif(
    LIBRARY is None and not REQUIRED, reason="there is no OpenSSL beside Python's own"
)


class KeyUpdater:
    """A TLS connection that can request new session keys.

    It calls OpenSSL directly, because Python's `ssl` has no function for this.
    """

    def __init__(
        self, port: int, greeting: bytes, certificate: Path | None = None, *, corked: bool = False
    ) -> None:
        """`certificate`: a PEM file with the client's certificate and key.

        `corked`: the kernel holds back what is sent for up to 0.2 s, or until `ask_between`.
        """
        lib = self._lib = ctypes.CDLL(LIBRARY)
        for name in ("SSL_CTX_new", "TLS_client_method", "SSL_new"):
            getattr(lib, name).restype = ctypes.c_void_p
        self._socket = socket.socket()
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, corked)
        self._socket.settimeout(5)
        self._socket.connect(("127.0.0.1", port))
        self._socket.setblocking(True)
        context = lib.SSL_CTX_new(ctypes.c_void_p(lib.TLS_client_method()))
        if certificate is not None:
            path = str(certificate).encode()
            assert lib.SSL_CTX_use_certificate_file(ctypes.c_void_p(context), path, 1) == 1
            assert lib.SSL_CTX_use_PrivateKey_file(ctypes.c_void_p(context), path, 1) == 1
        self._ssl = ctypes.c_void_p(lib.SSL_new(ctypes.c_void_p(context)))
        lib.SSL_set_fd(self._ssl, self._socket.fileno())
        assert lib.SSL_connect(self._ssl) == 1
        assert lib.SSL_write(self._ssl, greeting, len(greeting)) == len(greeting)

    def ask(self, stop: threading.Event) -> None:
        """Request new keys until `stop` is set or the server closes the connection."""
        while not stop.is_set():
            self._lib.SSL_key_update(self._ssl, 1)
            if self._lib.SSL_do_handshake(self._ssl) != 1:
                return

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()
