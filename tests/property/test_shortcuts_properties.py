"""Hand-written readers on hot paths agree with those of the standard library."""

from __future__ import annotations

import socket
from ipaddress import IPv4Address, IPv6Address

from hypothesis import given
from hypothesis import strategies as st

from swarmd.transport.rpc import address


@given(
    st.ip_addresses(v=4)
    | st.ip_addresses(network="::ffff:0:0/96")
    | st.ip_addresses(network="2000::/3")
)
def test_the_address_of_a_socket_is_written_like_any_other(ip: IPv4Address | IPv6Address) -> None:
    host = socket.inet_ntop(socket.AF_INET if ip.version == 4 else socket.AF_INET6, ip.packed)
    assert address.of_socket((host, 2377)) == address.join(host, 2377)
