"""What a container with CAP_NET_RAW can try against its neighbours. A `Host` is a container."""

from __future__ import annotations

import json
import socket
import struct
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address

from tests.harness.lab.dataplane import frame, open_socket
from tests.harness.lab.lan import Host

BROADCAST = "ff:ff:ff:ff:ff:ff"
_ARP, _VLAN_0 = b"\x08\x06", b"\x81\x00\x00\x00"


def _packed(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def send_frames(sender: Host, frames: Iterable[bytes], protocol: int = 0) -> None:
    """Send frames through eth0. With `protocol`, the kernel takes that for the frames' type."""
    with sender.inside(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
        for data in frames:
            raw.sendto(data, ("eth0", protocol or int.from_bytes(data[12:14])))


def forged_arp(claimed: str, mac: str, victim: str, victim_mac: str) -> Iterator[bytes]:
    """Return each kind of ARP frame that says that the address `claimed` is at `mac`."""
    sender = _packed(mac) + IPv4Address(claimed).packed
    for destination in (BROADCAST, victim_mac):
        for operation in (1, 2):
            for target in (victim, claimed):
                body = struct.pack("!HHBBH", 1, 0x800, 6, 4, operation) + sender
                body += _packed(mac) + IPv4Address(target).packed
                for tags in range(3):
                    yield _packed(destination) + _packed(mac) + _VLAN_0 * tags + _ARP + body


def known_mac(host: Host, address: str) -> str:
    """Return the MAC that `host` has learnt for an address."""
    (entry,) = json.loads(host.run(["ip", "-json", "neighbour", "show", address]).stdout)
    return str(entry["lladdr"])


def vxlan(vni: int, destination_mac: str, packet: bytes) -> bytes:
    """Return the content of a datagram to the VXLAN port."""
    return struct.pack("!II", 0x08000000, vni << 8) + frame(
        "02:42:00:00:00:01", destination_mac, packet
    )


def open_flows(sender: Host, address: str, count: int) -> None:
    """Begin `count` UDP flows to an address."""
    for first in range(0, count, 50_000):
        with open_socket(sender, socket.SOCK_DGRAM) as udp:
            for port in range(min(50_000, count - first)):
                udp.sendto(b"", (address, 10_000 + port))
