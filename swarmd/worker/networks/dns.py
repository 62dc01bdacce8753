"""Joins the network service's resolver with the engine's DNS (docs/decisions/0083-names.md)."""

from __future__ import annotations

import asyncio
import logging
import math
from contextlib import suppress
from http import HTTPStatus
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from msgspec.structs import replace

from swarmd.dataplane.dns.resolvconf import SEARCH_DOMAIN, ResolvConf
from swarmd.dataplane.protocol import RETURN_PORTS, TaskConfig, TaskResult
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.dialect import Dialect
from swarmd.worker.engine.helper import HelperContainer
from swarmd.worker.networks.networks import Json
from swarmd.worker.networks.standalone import configured_gateways, requested_settings

log = logging.getLogger(__name__)

RETRY_SECONDS = 300.0
_SYSTEMD_RESOLV_CONF = "/run/systemd/resolve/resolv.conf"  # the servers behind 127.0.0.53
_PRINT_RESOLV_CONF = 'while read -r line || [ "$line" ]; do echo "$line"; done </etc/resolv.conf'

# The container can write its resolv.conf, so only its start is read, and only digits and dots are
# taken from there. Docker's resolver at 127.0.0.11 really listens on random ports. Podman's servers
# are outside the container.
_REDIRECT = """
port_of() {{
  while read -r _ local remote _; do
    case $local-$remote in 0B00007F:*-00000000:0000 | 7F00000B:*-00000000:0000)
      echo $((0x${{local#*:}})); return
    esac
  done </proc/net/$1
  echo 53
}}
rules= forwards=
set -- {return_ports}
while read -r word server _; do
  [ "$word" = nameserver ] && [ $# != 0 ] || continue
  case $server in "" | *[!0-9.]*) continue; esac
  for protocol in udp tcp; do
    port=53
    if [ $server = 127.0.0.11 ]; then port=$(port_of $protocol); else forwards=1; fi
    rules="$rules
      add rule ip swarmd ask ip daddr $server $protocol dport 53 dnat to {gateway}
      add rule ip swarmd back ip saddr {node} $protocol dport $1 dnat to $server:$port"
  done
  shift
done <<END
$(head -c 16384 /etc/resolv.conf)
END
read -r forwarding </proc/sys/net/ipv4/ip_forward || true  # dash finds no end of line there
if [ "$forwards" ] && [ $forwarding = 0 ]; then
  rules="$rules
    add chain ip swarmd forward {{ type filter hook forward priority 0; policy drop; }}
    add rule ip swarmd forward ct status dnat accept"
fi
nft "{chains}$rules"
{route_localnet}
if [ "$forwards" ]; then echo 1 >/proc/sys/net/ipv4/ip_forward; fi
"""
# Empty chains, which redirect nothing. `guard` makes up for route_localnet.
_CHAINS = """
add table ip swarmd
add chain ip swarmd guard { type filter hook prerouting priority -300; }
add chain ip swarmd ask { type nat hook output priority -101; }
add chain ip swarmd back { type nat hook prerouting priority -101; }
add chain ip swarmd source { type nat hook postrouting priority 99; }
flush chain ip swarmd guard
flush chain ip swarmd ask
flush chain ip swarmd back
flush chain ip swarmd source
add rule ip swarmd guard meta iiftype != loopback ip daddr 127.0.0.0/8 drop
add rule ip swarmd guard meta iiftype != loopback ip saddr 127.0.0.0/8 drop
add rule ip swarmd source ct status dnat meta l4proto { 6, 17 } th dport 53 masquerade
"""
_ROUTE_LOCALNET = "echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet"
_TO_PORT_53 = "meta l4proto { 6, 17 } th dport 53"
# A DNS server in the container gets the query from loopback, since it may allow no other client.
_OWN_SERVER = """
add rule ip swarmd back ip saddr {node} meta l4proto {{ 6, 17 }} th dport {port} dnat to {server}:53
add chain ip swarmd local {{ type nat hook input priority 99; }}
flush chain ip swarmd local
add rule ip swarmd local ct status dnat ip saddr {node} ip daddr 127.0.0.0/8 snat to 127.0.0.1
"""
# Replies from the address to which published ports lead return through the router.
_REPLY_ROUTES = """
ip route replace throw {subnet} table {table}
ip route replace default via {gateway} table {table}
while ip rule delete table {table} 2>/dev/null; do :; done
ip rule add from {address} table {table}
"""
_REPLY_TABLE = 15353  # also the mark of the UDP flows whose replies use that table
# A UDP server usually lets the route choose the source of its reply. So a client's datagram is
# delivered to the address that the route will choose, where it also arrives with Docker Engine.
# Flows that began before these rules would stay untranslated, and are therefore deleted.
_UDP_REPLIES = """
route=$(ip route get 192.0.2.1 || echo "none src {address}")
default=${{route#* src }}
nft "add chain ip swarmd clients
flush chain ip swarmd clients
{neighbours}
add rule ip swarmd clients ct mark set {table} dnat to ${{default%% *}}
add rule ip swarmd back ip saddr != {{ {subnets} }} ip daddr {address} \
udp dport {{ {ports} }} goto clients
add chain ip swarmd replies {{ type route hook output priority -150; }}
flush chain ip swarmd replies
add rule ip swarmd replies ct mark {table} meta mark set {table}"
ip rule add fwmark {table} table {table}
echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter
conntrack -D -p udp --orig-dst {address} --reply-src {address} >/dev/null 2>&1 || true
"""
# After a change of its networks, such flows may lead to an address that the container has lost.
_DELETE_UDP_FLOWS = f"\nconntrack -D -p udp --mark {_REPLY_TABLE} >/dev/null 2>&1 || true"


def redirect_script(config: TaskConfig, result: TaskResult, info: Json) -> str:
    """Return the script that redirects a container's look-ups and adds the routes that it lacks.

    The script is empty if the container needs neither. `info` is the container's inspection.
    """
    look_ups, routes = _look_up_script(config, result, info), _route_script(config, result, info)
    if not routes:
        return look_ups
    return "\n".join([look_ups or f'nft "{_CHAINS}"', routes])  # earlier rules must not stay


def _route_script(config: TaskConfig, result: TaskResult, info: Json) -> str:
    """Return the commands that add routes: for replies, and to each other subnet of a network."""
    if len(info["NetworkSettings"].get("Networks") or {}) < 2:
        return ""  # the default route leads there
    first = result.interfaces[0]
    replies = _REPLY_ROUTES.format(
        subnet=first.subnet, gateway=first.gateway, address=first.address, table=_REPLY_TABLE
    )
    replies += _udp_script(config, info)
    return (replies if config.routes_replies else "") + "".join(
        f"ip route replace {subnet.cidr} via {interface.gateway}\n"
        for attachment, interface in zip(config.connected, result.interfaces, strict=True)
        for subnet in attachment.network.subnets
        if subnet.cidr != interface.subnet
    )


def _udp_script(config: TaskConfig, info: Json) -> str:
    """Return the commands that route the replies of published UDP ports; "" without such ports."""
    ports = sorted({port.target for port in config.ports if port.protocol == "udp"})
    if not ports:
        return ""
    addresses = sorted(
        IPv4Interface((endpoint["IPAddress"], endpoint["IPPrefixLen"]))
        for endpoint in info["NetworkSettings"]["Networks"].values()
        if endpoint and endpoint.get("IPAddress")
    )
    first = config.connected[0]
    return _UDP_REPLIES.format(
        address=first.address,
        subnets=", ".join(str(subnet.cidr) for subnet in first.network.subnets),
        ports=", ".join(map(str, ports)),
        table=_REPLY_TABLE,
        neighbours="\n".join(
            f"add rule ip swarmd clients ip saddr {address.network} "
            f"ct mark set {_REPLY_TABLE} dnat to {address.ip}"
            for address in addresses
        ),
    )


def _look_up_script(config: TaskConfig, result: TaskResult, info: Json) -> str:
    """Return the script that leads a container's look-ups to the resolver; "" if they go there."""
    interface = result.interfaces[0]
    if not config.dns_redirected:
        ranks = [attachment.rank for attachment in config.connected]
        action = f"{_TO_PORT_53} dnat to {result.interfaces[ranks.index(min(ranks))].gateway}"
        rules = "".join(
            f"add rule ip swarmd ask ip daddr {server} {action}\n"
            for server in _servers_to_bypass(result, info)
        )
        rules += "".join(
            _OWN_SERVER.format(node=result.node_address, server=server, port=port)
            for server, port in config.own_dns_servers.items()
        )
        return f'nft "{_CHAINS}{rules}"\n{_ROUTE_LOCALNET}' if rules else ""
    return _REDIRECT.format(
        chains=_CHAINS,
        route_localnet=_ROUTE_LOCALNET,
        gateway=interface.gateway,
        node=result.node_address,
        return_ports=" ".join(map(str, RETURN_PORTS)),
    )


def _servers_to_bypass(result: TaskResult, info: Json) -> list[str]:
    """Return the servers that no longer serve a container that was told to ask the resolver."""
    gateways = {interface.gateway for interface in result.interfaces}
    # These are the gateways of networks that the container has left.
    found = [str(server) for server in configured_gateways(info) if server not in gateways]
    # With the option ndots, Docker's resolver fails programs that use no search domain, such as
    # nginx. It is still needed for the names of a container's other networks.
    networks = info["NetworkSettings"].get("Networks") or {}
    only_overlays = len(networks) == len(result.interfaces)
    if only_overlays and SEARCH_DOMAIN in (info["HostConfig"].get("DnsSearch") or ()):
        found.append("127.0.0.11")
    return found


class ContainerDns:
    """What only a helper container can find out, or change, about the DNS of containers."""

    def __init__(self, engine: EngineConnector) -> None:
        self._engine = engine
        self._helper = HelperContainer(engine)
        self._asking = asyncio.Lock()
        self._defaults = ResolvConf()
        self._asked: Dialect | None = None  # a new object after each restart of the engine
        self._retry_at = math.inf
        # By the container's key: its run, the engine's run, and the script.
        self._redirects: dict[str, tuple[str, Dialect, str]] = {}
        self.warning = ""
        """Why the engine's DNS servers are unknown; empty if they are known."""

    async def for_creation(self, *, has_bridge: bool) -> ResolvConf | None:
        """Return `dns` for `with_networks`. `has_bridge`: the container has a named bridge."""
        defaults, dialect = await self.engine_defaults(), await self._engine.dialect()
        return defaults if dialect.obeys_dns(defaults.servers, has_bridge=has_bridge) else None

    async def engine_defaults(self) -> ResolvConf:
        """Return what the engine gives containers; without servers if these are the host's.

        The API does not report these settings, so a helper container reads them. Raises
        `Unreachable`.
        """
        async with self._asking:
            dialect, now = await self._engine.dialect(), asyncio.get_running_loop().time()
            if dialect is self._asked and now < self._retry_at:
                return self._defaults
            try:
                found = ResolvConf.parse(await self._helper.run(_PRINT_RESOLV_CONF, "host"))
            except Unreachable:
                raise
            except HTTPError as error:
                self.warning = (
                    "containers in overlay networks may ask this host's DNS servers, not those "
                    f"of the engine's option `dns`, which cannot be read: {error.message}"
                )
                log.warning("%s", self.warning)
                self._retry_at = now + RETRY_SECONDS
            else:
                # The resolver follows changes of the host's file by itself.
                is_hosts = [*dict.fromkeys(found.servers)] == [*dict.fromkeys(_host_servers())]
                self._defaults = replace(found, servers=()) if is_hosts else found
                self.warning, self._retry_at = "", math.inf
            self._asked = dialect
            return self._defaults

    async def fallback_script(self, info: Json) -> str:
        """Return the script for a container whose DNS server is a gateway that it has left; or "".

        Its queries go to the first IPv4 server that it would have without swarmd. The rule has no
        effect once the gateway is a neighbour again.
        """
        if not (gateways := configured_gateways(info)):
            return ""
        servers = requested_settings(info).get("Dns") or (await self.engine_defaults()).servers
        for server in servers or (*_host_servers(), *_host_servers(_SYSTEMD_RESOLV_CONF)):
            with suppress(ValueError):
                if not (address := IPv4Address(server)).is_loopback:
                    match = f"ip daddr {gateways[0]} rt ip nexthop != {gateways[0]} {_TO_PORT_53}"
                    return f'nft "{_CHAINS}add rule ip swarmd ask {match} dnat to {address}"'
        return ""

    async def redirect(self, key: str, info: Json | None, script: str) -> None:
        """Apply a `redirect_script` to the container whose inspection is `info`, if it runs.

        An empty script undoes an earlier one. Raises `HTTPError`.
        """
        if info is None or not info["State"].get("Running") or info["State"].get("Restarting"):
            self._redirects.pop(key, None)
            return
        started, dialect = info["State"].get("StartedAt", ""), await self._engine.dialect()
        known = self._redirects.get(key)
        if known is None and not script:
            return
        if known and (known[0], known[2]) == (started, script) and known[1] is dialect:
            return
        try:
            mode = f"container:{info['Id']}"
            cleanup = _DELETE_UDP_FLOWS if known else ""
            await self._helper.run((script or f'nft "{_CHAINS}"') + cleanup, mode)
        except Unreachable:
            raise
        except HTTPError as error:
            if not await self._is_running(info["Id"]):
                return  # it has ended meanwhile
            text = f"{info['Name'][1:]} lacks names or routes of its networks: {error.message}"
            raise HTTPError(error.status, text) from error
        self._redirects[key] = started, dialect, script
        if not script:
            self.forget(key)

    def forget(self, key: str) -> None:
        """Note that a container has ended."""
        self._redirects.pop(key, None)

    async def _is_running(self, container_id: str) -> bool:
        try:
            info = await self._engine.calls().get(f"/containers/{container_id}/json")
        except HTTPError as error:
            if error.status == HTTPStatus.NOT_FOUND:  # It was started with --rm.
                return False
            raise
        return bool(info["State"].get("Running"))


def _host_servers(path: str = "/etc/resolv.conf") -> tuple[str, ...]:
    try:
        return ResolvConf.parse(Path(path).read_text(errors="replace")).servers
    except OSError:
        return ()
