"""Bring the kernel to a wanted state, with `ip`, `bridge`, `tc`, `nft` and `conntrack`.

A pass compares with what the last pass left. After a failure, whenever devices change, and if
`refresh` finds that the kernel has announced a change, it compares with what the kernel lists, and
so repairs what others have changed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Interface
from itertools import groupby
from pathlib import Path

from msgspec.structs import replace

from swarmd.base import metrics
from swarmd.base.entropy import SystemEntropy
from swarmd.dataplane.kernel.announcements import Announcements
from swarmd.dataplane.kernel.firewall import HostFirewall
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.plan import listings
from swarmd.dataplane.plan.changes import (
    device_settings,
    entry_changes,
    misdirected_flows,
    outdated_devices,
    table_script,
    untranslated_flows,
)
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.objects import (
    ROUTER_NAMESPACE,
    VETH_PEER,
    Device,
    DeviceAddress,
    ForwardingEntry,
    Hairpin,
    KernelEntry,
    KernelState,
    NamespaceState,
    NftTable,
    RoutingRule,
    SecurityAssociation,
    SecurityPolicy,
    Translation,
)
from swarmd.dataplane.plan.parents import with_parents

_CONNTRACK_MAX = Path("/proc/sys/net/netfilter/nf_conntrack_max")
_APPLIED = metrics.counter(
    "network_rules_applied_total", "Commands that changed the kernel's state", "program"
)
_ERRORS = metrics.counter("network_errors_total", "Changes that the kernel rejected", "program")


class _NamespaceApplier:
    """Changes one namespace, and remembers what it holds."""

    def __init__(self, namespace: NetworkNamespace, tables: Sequence[str]) -> None:
        self.namespace = namespace
        self.found = NamespaceState()
        self.errors: list[str] = []
        self.replaced_table = False  # flows may have begun while it was missing
        self._announcements = Announcements(namespace)
        self._table_names = tables
        self._tables: dict[str, NftTable] = {}  # a table that is not here may hold anything
        self._generation = -1  # that of the ruleset, if nobody else has changed it

    async def has_changed(self) -> bool:
        """Whether `read` may find anything new. If so, it must be called."""
        is_announced = await self._announcements.take()
        return is_announced or await self.namespace.ruleset_generation() != self._generation

    async def read(self, queries: Sequence[str], prefix: str) -> str:
        await self._announcements.take()  # the listing includes these changes
        listing = await self.namespace.run("ip", "-json", "-batch", "-", stdin=_lines(queries))
        fdb = await self.namespace.run("bridge", "-json", "fdb", "show")
        self.found = listings.parse_namespace(listing, fdb, prefix)
        await self.notice_other_rules()
        return listing

    async def notice_other_rules(self) -> None:
        """If another program has changed the ruleset, our tables may hold anything."""
        generation = await self.namespace.ruleset_generation()
        if generation != self._generation:
            self._generation = generation
            self.forget_tables()

    def forget_tables(self) -> None:
        self._tables.clear()

    def forget_device_chains(self) -> None:
        """Forget the chains on devices, since recreating a device may have deleted its chain."""
        self._tables = {n: t for n, t in self._tables.items() if not n.startswith("netdev ")}

    def note(self, program: str, error: KernelError) -> None:
        _ERRORS.labels(program).inc()
        self.errors.append(str(error))

    async def batch(self, program: str, lines: Sequence[str]) -> None:
        """Run commands. A failure is noted and the pass goes on: one peer must not stop all."""
        if not lines:
            return
        try:
            await self.namespace.run(program, "-force", "-batch", "-", stdin=_lines(lines))
            _APPLIED.labels(program).inc(len(lines))
        except KernelError as error:
            self.note(program, error)

    async def add(
        self, entries: Sequence[KernelEntry], keys: Mapping[SecurityAssociation, bytes]
    ) -> None:
        for (program, _), group in groupby(entries, _batch_of):
            await self.batch(
                program,
                [e.add(keys[e]) if isinstance(e, SecurityAssociation) else e.add() for e in group],
            )

    async def delete(self, entries: Sequence[KernelEntry]) -> None:
        for (program, _), group in groupby(entries, _batch_of):
            await self.batch(program, [entry.delete() for entry in group])

    async def write_tables(self, wanted: Mapping[str, NftTable]) -> None:
        """Write each table in a transaction of its own."""
        for name in self._table_names:
            old, new = self._tables.pop(name, None), wanted.get(name, NftTable(name))
            if name.startswith("netdev "):  # a chain with a hook is named after its device
                chains = new.chains.items()
                possible = {n: c for n, c in chains if not c.hook or n in self.found.devices}
                new = replace(new, chains=possible)
            if script := table_script(old, new):
                try:
                    await self.namespace.run("nft", "-f", "-", stdin=script)
                except KernelError:
                    _ERRORS.labels("nft").inc()
                    raise
                _APPLIED.labels("nft").inc(script.count("\n"))
                self._generation += 1
                self.replaced_table |= old is None
            self._tables[name] = new

    def possible(self, entries: set[KernelEntry]) -> set[KernelEntry]:
        """Return the entries whose device exists."""
        return {
            entry
            for entry in entries
            if isinstance(entry, RoutingRule | SecurityAssociation | SecurityPolicy)
            or entry.device in self.found.devices
        }


def _batch_of(entry: KernelEntry) -> tuple[str, type | None]:
    """`ip -force` ends at the first `xfrm` line that fails, so those get batches of their own."""
    if isinstance(entry, SecurityAssociation | SecurityPolicy):
        return "ip", type(entry)
    if isinstance(entry, Hairpin):
        return "tc", None
    return "bridge" if isinstance(entry, ForwardingEntry) else "ip", None


def _lines(lines: Sequence[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


class Kernel:
    """The host's namespace and the router's. Its methods must not run at the same time."""

    def __init__(
        self,
        layout: Layout,
        host: NetworkNamespace,
        router: NetworkNamespace,
        firewall: HostFirewall,
    ) -> None:
        self.facts = listings.HostNetworking()
        self.device_errors: dict[str, str] = {}  # why a wanted device does not exist, by name
        self.firewall = firewall
        self._layout = layout
        self._host = _NamespaceApplier(host, [f"ip {layout.table}", f"netdev {layout.table}"])
        self._router = _NamespaceApplier(router, ["ip swarmd", "netdev swarmd", "arp swarmd"])
        self._applied: KernelState | None = None  # None if the kernel may hold something else
        self._refreshed = False
        self._translations: set[Translation] = set()
        self._udp_ports: dict[tuple[str, int], tuple[str, int]] = {}
        self._can_encrypt = False
        self._forwarding: bool | None = None  # whether FORWARD has our rules, if that is known

    @property
    def host_devices(self) -> Mapping[str, Device]:
        """Return our devices in the host's namespace, by name."""
        return self._host.found.devices

    @property
    def errors(self) -> list[str]:
        """Return what failed since the kernel was last read, without stopping a pass."""
        return self._host.errors + self._router.errors

    @property
    def uplink_address(self) -> IPv4Address | None:
        """Return the address that the host's end of the uplink has."""
        for entry in self._host.found.entries:
            if isinstance(entry, DeviceAddress) and entry.device == self._layout.uplink:
                return IPv4Interface(entry.cidr).ip
        return None

    async def refresh(self) -> None:
        """Read the kernel if it may have changed, so that the next pass repairs it.

        Settings in /proc/sys change unannounced, so that pass always compares them. Raises
        `KernelError`.
        """
        is_complete = self._applied is not None and not self.errors and not self.device_errors
        self._applied, self._refreshed = None, False
        if not is_complete or await self._host.has_changed() or await self._router.has_changed():
            await self._read()
        else:
            await self._read_conntrack_max()
        self._refreshed = True

    async def apply(self, wanted: KernelState, spare_devices: bool = False) -> None:
        """Make the kernel hold `wanted`: first add, then switch the rules, then delete.

        A device that cannot be made is noted in `device_errors`, and the rest is applied without
        it; so is an entry, in `errors`. With `spare_devices`, devices that are not wanted stay.
        Raises `KernelError` if the rules are not in force.
        """
        host, router = self._host, self._router
        applied, self._applied = self._applied, None
        refreshed, self._refreshed = self._refreshed, False
        if applied is None or (applied.host.devices, applied.router.devices) != (
            wanted.host.devices,
            wanted.router.devices,
        ):
            if applied is None and not refreshed:
                await self._read()
            host.errors, router.errors = [], []
            await self._apply_devices(wanted, spare_devices)
            await self._allow_forwarding(bool(wanted.host.devices))
        # This table keeps plain text from leaving, so no peer is added without it.
        await host.write_tables(wanted.host.tables)
        await self._apply_entries(wanted)
        try:
            await self._delete_stale_flows(wanted)
        except KernelError as error:
            router.note("conntrack", error)
        self._applied = wanted

    async def encryption_error(self) -> str:
        """Return why this kernel cannot make an ESP state, or "" if it can."""
        if not self._can_encrypt:
            probe = SecurityAssociation("192.0.2.1", "192.0.2.2", spi=256, reqid=1)
            lines = ["xfrm state flush", probe.add(bytes(16)), probe.delete()]
            try:
                await self._router.namespace.run("ip", "-batch", "-", stdin=_lines(lines))
            except KernelError as error:
                return str(error).partition(" Command failed")[0]
            self._can_encrypt = True
        return ""

    async def _read(self) -> None:
        prefix, self._forwarding = self._layout.prefix, None
        listing, _ = await asyncio.gather(
            self._host.read(listings.HOST_QUERIES, prefix),
            self._router.read(listings.ROUTER_QUERIES, ""),
        )
        self.facts = listings.parse_host_networking(listing, prefix)
        await self._read_conntrack_max()
        tunnels = [name for name in self.host_devices if name.startswith(f"{prefix}v")]
        if queries := _lines([f"filter show dev {name} egress" for name in tunnels]):
            with contextlib.suppress(KernelError):  # adding the filters will tell what is wrong
                filters = await self._host.namespace.run("tc", "-batch", "-", stdin=queries)
                self._host.found.entries |= listings.parse_hairpins(filters, f"{prefix}v")
        # A kernel without XFRM holds no states, and `encryption_error` tells of it.
        with contextlib.suppress(KernelError):
            # Not in one batch: `ip` ends after either list.
            ipsec = await self._host.namespace.run("ip", "xfrm", "state", "list", "nokeys")
            ipsec += await self._host.namespace.run("ip", "xfrm", "policy", "list")
            self._host.found.entries |= listings.parse_ipsec(ipsec, self._layout.owner)

    async def _read_conntrack_max(self) -> None:
        with contextlib.suppress(OSError):  # until the first rule loads the module
            text = await self._host.namespace.call(_CONNTRACK_MAX.read_text)
            self.facts = replace(self.facts, conntrack_max=int(text))

    async def _apply_devices(self, wanted: KernelState, spare_devices: bool) -> None:
        host, router = self._host, self._router
        await self._delete_devices(self._with_parents(wanted), spare_devices)
        wanted = self._with_parents(wanted)  # a deleted device has taken its parent along
        self.device_errors = {}
        missing = [
            device
            for applier, goal in ((host, wanted.host), (router, wanted.router))
            for device in goal.devices.values()
            if device.name not in applier.found.devices and device.definition != VETH_PEER
        ]
        for device in missing:
            await self._create(device, wanted)
        changed = False
        for applier, goal in ((host, wanted.host), (router, wanted.router)):
            await applier.namespace.set_sysctls(goal.sysctls)
            settings = device_settings(applier.found.devices, goal.devices)
            await applier.batch("ip", settings)
            changed |= bool(settings)
        if changed:
            await router.batch("ip", ["link set lo up"])
            host.forget_device_chains()
            router.forget_tables()
            await self._read()

    def _with_parents(self, wanted: KernelState) -> KernelState:
        return with_parents(self._layout, wanted, self.host_devices, SystemEntropy())

    async def _delete_devices(self, wanted: KernelState, spare_devices: bool) -> None:
        """One at a time: deleting a device also deletes its peer and the devices on it."""
        host, router = self._host, self._router
        peers = {
            name for name, device in router.found.devices.items() if device.definition == VETH_PEER
        }
        doomed = [
            (host, name)
            for name in outdated_devices(host.found.devices, wanted.host.devices, peers)
            if name in wanted.host.devices or not spare_devices
        ] + [
            (router, name)
            for name in outdated_devices(router.found.devices, wanted.router.devices)
            if name in wanted.router.devices or not spare_devices
        ]
        for applier, name in doomed:
            try:
                await applier.namespace.run("ip", "link", "delete", "dev", name)
                _APPLIED.labels("ip").inc()
            except KernelError as error:
                if "Cannot find device" not in str(error):
                    applier.note("ip", error)
        if doomed:
            await self._read()

    async def _create(self, device: Device, wanted: KernelState) -> None:
        path = self._router.namespace.path
        words = [path if word == ROUTER_NAMESPACE else word for word in device.definition.split()]
        try:
            await self._host.namespace.run(
                "ip", "link", "add", "name", device.name, "mtu", str(device.mtu), *words
            )
        except KernelError as error:
            _ERRORS.labels("ip").inc()
            self.device_errors[device.name] = str(error)
            return
        _APPLIED.labels("ip").inc()
        applier = self._host if device.name in wanted.host.devices else self._router
        applier.found.devices[device.name] = Device(device.name, "", device.mtu, up=False)
        if device.peer:
            self._router.found.devices[device.peer] = Device(device.peer, "", 0, up=False)

    async def _apply_entries(self, wanted: KernelState) -> None:
        host, router = self._host, self._router
        host_goal, router_goal = wanted.host.entries, wanted.router.entries
        if self.device_errors:
            host_goal, router_goal = host.possible(host_goal), router.possible(router_goal)
        host_added, host_deleted = entry_changes(host.found.entries, host_goal)
        router_added, router_deleted = entry_changes(router.found.entries, router_goal)
        await asyncio.gather(host.add(host_added, wanted.keys), router.add(router_added, {}))
        await router.write_tables(wanted.router.tables)
        await asyncio.gather(host.delete(host_deleted), router.delete(router_deleted))
        host.found.entries, router.found.entries = set(host_goal), set(router_goal)

    async def _delete_stale_flows(self, wanted: KernelState) -> None:
        """Conntrack repeats its first decision for as long as a UDP client keeps sending."""
        host, router = self._host, self._router
        stale = set()
        if router.replaced_table or self._translations - wanted.translations:
            flows = await self._udp_flows(router.namespace, "--dst-nat")
            stale |= misdirected_flows(flows, wanted.translations)
        if router.replaced_table and wanted.translations:
            stale |= untranslated_flows(
                await self._udp_flows(router.namespace), wanted.translations
            )
        for flow in stale:
            await self._delete_flows(router.namespace, flow)
        self._translations, router.replaced_table = wanted.translations, False
        changed = {port for port, _ in self._udp_ports.items() ^ wanted.udp_ports.items()}
        if changed or (host.replaced_table and wanted.udp_ports):
            own = {str(self.uplink_address), *(str(a.ip) for _, a in self.facts.addresses)}
            for flow in await self._udp_flows(host.namespace):
                ports = {(flow.destination, flow.port), ("0.0.0.0", flow.port)}
                missed = flow.backend == flow.destination and ports & wanted.udp_ports.keys()
                if flow.destination in own and (missed or ports & changed):
                    await self._delete_flows(host.namespace, flow)
        self._udp_ports, host.replaced_table = wanted.udp_ports, False

    async def _udp_flows(self, namespace: NetworkNamespace, *filters: str) -> set[Translation]:
        return listings.parse_flows(await namespace.run("conntrack", "-L", "-p", "udp", *filters))

    async def _delete_flows(self, namespace: NetworkNamespace, flow: Translation) -> None:
        selector = f"--orig-dst {flow.destination} --dport {flow.port} --reply-src {flow.backend}"
        # It fails if the flows have expired meanwhile.
        with contextlib.suppress(KernelError):
            await namespace.run("conntrack", "-D", "-p", "udp", *selector.split())
            _APPLIED.labels("conntrack").inc()

    async def _allow_forwarding(self, allowed: bool) -> None:
        if allowed == self._forwarding:
            return
        changes = await self.firewall.allow_forwarding(allowed)
        self._forwarding = None if changes or self.firewall.problems else allowed
        if changes:
            _APPLIED.labels("iptables").inc(changes)
            await self._host.notice_other_rules()
