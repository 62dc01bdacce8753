"""A customer who orders at every host all the time, and remembers each confirmed order."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException, HTTPSConnection

from tests.chaos.swarm import HOSTS, Swarm
from tests.harness.lab.hub import SHOP

ORDER_PAUSE_SECONDS = 0.5
WATCH_PAUSE_SECONDS = 2


class Client:
    """Places orders, and compares each database that runs on any host with them."""

    def __init__(self, swarm: Swarm) -> None:
        self.confirmed: list[int] = []
        self.outdated: list[str] = []
        """A sentence for each time that a database ran on an old or empty copy."""
        self._swarm = swarm
        self._host = swarm.lan.host("client")
        self._tls = ssl.create_default_context(cafile=swarm.folder / "cert.pem")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Order and watch in the background during the block."""
        is_over = threading.Event()

        def repeat(act: Callable[[str], object], host: str, pause: float) -> None:
            while not is_over.wait(pause):
                act(host)

        acts = ((self.order, ORDER_PAUSE_SECONDS), (self.watch, WATCH_PAUSE_SECONDS))
        with ThreadPoolExecutor(len(acts) * len(HOSTS)) as pool:
            loops = [pool.submit(repeat, act, host, pause) for act, pause in acts for host in HOSTS]
            try:
                yield
            finally:
                is_over.set()
        for loop in loops:
            loop.result()

    def order(self, host: str) -> str:
        """Place an order on a new connection. Returns why that failed, or ""."""
        newest = max(self.confirmed, default=0)
        try:
            with contextlib.closing(HTTPSConnection(SHOP)) as connection:
                with self._host.inside():
                    plain = socket.create_connection((self._swarm.lan.host(host).ip, 443), 10)
                connection.sock = self._tls.wrap_socket(plain, server_hostname=SHOP)
                connection.request("POST", "/orders")
                response = connection.getresponse()
                body = response.read()
        except (OSError, HTTPException) as error:
            return repr(error)
        if response.status != 200:
            return f"status {response.status}"
        self.confirmed.append(number := int(body.removeprefix(b"Order ")))
        if number <= newest:
            self.outdated.append(f"the shop confirmed order {number} after order {newest}")
        return ""

    def watch(self, host: str) -> None:
        """If a database answers on `host`, check that it has the newest confirmed order."""
        newest = max(self.confirmed, default=0)
        try:
            [found] = self._swarm.query("SELECT coalesce(max(id), 0) FROM orders", host)
        except RuntimeError as error:
            if '"orders" does not exist' in str(error):
                self.outdated.append(f"an empty database runs on {host}")
            return
        self._swarm.database_host = host
        if int(found) < newest:
            self.outdated.append(f"the database on {host} ends at order {found}, not {newest}")
