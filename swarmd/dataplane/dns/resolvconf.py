"""Reads resolv.conf(5). No I/O."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import IPv4Address, ip_address

from msgspec import Struct

RESOLV_CONF = "/etc/resolv.conf"
EMBEDDED_RESOLVER = IPv4Address("127.0.0.11")  # Docker Engine's, inside each container
# The resolver takes NAME.SEARCH_DOMAIN for NAME. Only standalone containers with the option ndots
# need that, and tasks that version 0.2.0 has started.
SEARCH_DOMAIN = "swarmd.internal"


class ResolvConf(Struct, frozen=True):
    """The addresses of the servers, the search domains and the options of a resolv.conf."""

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> ResolvConf:
        """Return what the file's text says. Lines that cannot be read are left out."""
        servers: list[str] = []
        search: list[str] = []
        options: list[str] = []
        for keyword, *values in filter(None, map(str.split, text.splitlines())):
            if keyword == "nameserver" and values:
                with suppress(ValueError):
                    servers.append(str(ip_address(values[0])))
            elif keyword in ("search", "domain"):
                search = values
            elif keyword == "options":
                options += values
        return cls(tuple(servers), tuple(search), tuple(options))
