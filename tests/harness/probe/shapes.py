"""The hosts, networks and containers that the probe compares.

In options, `{port}` is the shape's own published port, and `{lan}` the first three numbers of the
hosts' addresses.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

ENGINE_OPTIONS: dict[str, dict[str, Any]] = {
    "main": {},
    "other": {
        "dns": ["{lan}.201"],
        "dns-search": ["engine.test"],
        "dns-opts": ["timeout:3"],
        "bip": "192.168.77.1/24",
        "default-address-pools": [{"base": "192.168.128.0/17", "size": 24}],
        "host-gateway-ip": "{lan}.201",
        "icc": False,
        "mtu": 1400,
        "userland-proxy": False,
    },
    "bound": {
        "ip": "{second}",
        "ip-masq": False,
        "ipv6": True,
        "fixed-cidr-v6": "fd00:d0c::/64",
        "default-network-opts": {
            "bridge": {"com.docker.network.driver.mtu": "1300"},
            "overlay": {"com.docker.network.driver.mtu": "1400"},
        },
    },
    "manual": {"iptables": False, "ip-forward": False},
}
"""By host, its daemon.json. `{second}` is the host's second address. `main` is the manager."""

OVERLAY = "--driver overlay --attachable"
LAN_CONFIG = (
    "--config-only --subnet {lan}.0/24 --ip-range {lan}.FIRST/28 --gateway {lan}.2 -o parent=eth0"
)
NETWORKS = {
    "front": f"{OVERLAY} --subnet 10.20.1.0/24",
    "back": f"{OVERLAY} --subnet 10.20.2.0/24",
    "inner": f"{OVERLAY} --subnet 10.20.3.0/24 --internal",
    "narrow": f"{OVERLAY} --subnet 10.20.4.0/24 --opt com.docker.network.driver.mtu=1300",
    "split": f"{OVERLAY} --subnet 10.20.5.0/24 --subnet 10.20.6.0/24",
    "local": "--subnet 10.20.7.0/24",
    "perhost-config": "--config-only --subnet 10.20.8.0/24",
    "perhost": "--driver bridge --scope swarm --config-from perhost-config",
    "lan-config": LAN_CONFIG.replace("FIRST", "224"),
    "lan": "--driver macvlan --scope swarm --attachable --config-from lan-config",
}
SUBNETS = {
    "10.0.0.0/24": "ingress",
    "10.20.1.0/24": "front",
    "10.20.2.0/24": "back",
    "10.20.3.0/24": "inner",
    "10.20.4.0/24": "narrow",
    "10.20.5.0/24": "split",
    "10.20.6.0/24": "split",
    "10.20.7.0/24": "local",
    "10.20.8.0/24": "perhost",
    "{lan}.224/27": "lan",
    "172.17.0.0/16": "bridge",
    "192.168.77.0/24": "bridge",
}
OVERLAYS = ("front", "back", "inner", "narrow", "split")

HOST_PORT = (
    "-p mode=host,published={port},target=80 -p mode=host,published={port},target=80,protocol=udp"
)
PORT = "-p {port}:80 -p {port}:80/udp"
OWN_DNS = "--dns {lan}.202 --dns-search own.test --dns-option ndots:2 --hostname own.example"


@dataclass(frozen=True)
class Shape:
    """A service with one task, or a container that is no task."""

    name: str
    options: str
    """Options of `docker service create`, or of `docker create` if there are steps."""
    steps: tuple[str, ...] = ()
    """Docker commands, to which the container's name is appended."""
    host: str = "main"
    starts_on: str = "active"
    """The node's availability while the container starts."""
    observed_on: str = "active"
    """The node's availability while the container is observed."""

    @property
    def uses_mesh(self) -> bool:
        """Whether the routing mesh publishes its port."""
        return not self.steps and PORT in self.options


START = ("start",)
CONNECT = "network connect --alias {name}-alias front"
SHAPES = (
    # These four are also the peers that the others look up and connect to.
    Shape("near", "--network name=front,alias=nearby --hostname near-host"),
    Shape(
        "far", "--network front --network back --network inner --endpoint-mode dnsrr", host="other"
    ),
    Shape("box", "--network front --network-alias box-alias --hostname box-host", START, "other"),
    Shape("second-subnet", "--network split --ip 10.20.6.9", START, "other"),
    Shape("no-network", HOST_PORT),
    Shape("two-networks", "--network front --network back"),
    Shape("internal", "--network inner"),
    Shape("internal-and-front", "--network inner --network front"),
    Shape("internal-host-port", f"--network inner {HOST_PORT}"),
    Shape("internal-mesh", f"--network inner {PORT}"),
    Shape("host-port", f"--network front {HOST_PORT}"),
    Shape("mesh", f"--network front {PORT}"),
    Shape("mesh-only", PORT),
    Shape("own-dns", f"--network front {OWN_DNS}"),
    Shape("loopback-dns", "--network front --dns 127.0.0.1"),
    Shape("small-mtu", "--network narrow"),
    Shape("bridge-and-front", f"--network perhost --network front {HOST_PORT}"),
    Shape("macvlan", "--network lan"),
    Shape("macvlan-far", "--network lan", host="other"),
    Shape("macvlan-and-front", "--network lan --network front"),
    Shape("run", f"--network front {PORT}", START),
    Shape(
        "run-one-address", "--network front -p {second}:{port}:80 -p {second}:{port}:80/udp", START
    ),
    Shape("run-loopback", "--network front -p 127.0.0.1:{port}:80 -p [::1]:{port}:80", START),
    Shape("restarted", f"--network front {PORT}", ("start", "restart -t 0")),
    Shape("first-subnet", "--network split --ip 10.20.5.9", START),
    Shape("subnet-and-back", "--network split --ip 10.20.5.10", ("network connect back", "start")),
    Shape("connected-running", PORT, ("start", CONNECT)),
    Shape("connected-created", PORT, (CONNECT, "start")),
    Shape("connected-again", "--network front", (CONNECT, "start")),
    Shape("connected-from-local", f"--network local {PORT}", ("start", CONNECT)),
    Shape("connected-from-back", f"--network back {PORT}", ("start", CONNECT)),
    Shape("connected-internal", f"--network local {PORT}", ("start", "network connect inner")),
    Shape("connected-to-local", f"--network front {PORT}", ("start", "network connect local")),
    Shape(
        "disconnected", f"--network local {PORT}", ("start", CONNECT, "network disconnect front")
    ),
    Shape("moved", f"--network back {PORT}", ("start", CONNECT, "network disconnect back")),
    Shape("options-other", f"--network front {HOST_PORT}", host="other"),
    Shape("options-bound", f"--network front {HOST_PORT}", host="bound"),
    Shape("options-bound-run", f"--network front {PORT}", START, "bound"),
    Shape("options-manual", f"--network front {HOST_PORT}", host="manual"),
    Shape("paused-node", f"--network front {PORT}", START, "bound", "pause", "pause"),
    Shape("drained-node", f"--network front {PORT}", START, "bound", "drain", "drain"),
    Shape("before-pause", f"--network front {PORT}", START, "bound", observed_on="pause"),
    Shape("before-drain", f"--network front {PORT}", START, "bound", observed_on="drain"),
)
