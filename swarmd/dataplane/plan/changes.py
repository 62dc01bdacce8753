"""From what the kernel holds and what it should hold to the commands in between. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Set

from swarmd.dataplane.plan.objects import (
    Device,
    DeviceAddress,
    ForwardingEntry,
    Hairpin,
    KernelEntry,
    Neighbour,
    NftChain,
    NftTable,
    RoutingRule,
    SecurityAssociation,
    SecurityPolicy,
    StaticRoute,
    Translation,
)

# Each kind may refer to those before it, so they are added in this order and deleted in reverse.
_ORDER = (
    SecurityAssociation,
    SecurityPolicy,
    DeviceAddress,
    ForwardingEntry,
    Hairpin,
    Neighbour,
    StaticRoute,
    RoutingRule,
)


def outdated_devices(
    found: Mapping[str, Device], wanted: Mapping[str, Device], peers: Collection[str] = ()
) -> list[str]:
    """Return the devices to delete: unwanted, defined otherwise, or with a peer not in `peers`."""
    return [
        name
        for name, device in found.items()
        if (goal := wanted.get(name)) is None
        or goal.definition != device.definition
        or (goal.peer and goal.peer not in peers)
    ]


def device_settings(found: Mapping[str, Device], wanted: Mapping[str, Device]) -> list[str]:
    """Return the `ip` commands that set what can change without creating a device again."""
    return [
        f'link set {name} alias "{goal.definition}" mtu {goal.mtu} {"up" if goal.up else "down"}'
        for name, goal in wanted.items()
        if (device := found.get(name))
        and (device.definition, device.mtu, device.up) != (goal.definition, goal.mtu, goal.up)
    ]


def entry_changes(
    found: Set[KernelEntry], wanted: Set[KernelEntry]
) -> tuple[list[KernelEntry], list[KernelEntry]]:
    """Return the entries to add, and those to delete afterwards, each in a safe order.

    An entry that an added one replaces is not deleted, since that would delete the new one.
    """
    added = sorted(wanted - found, key=_rank)
    replaced = {entry.delete() for entry in added}
    deleted = [entry for entry in found - wanted if entry.delete() not in replaced]
    return added, sorted(deleted, key=_rank, reverse=True)


def _rank(entry: KernelEntry) -> int:
    return _ORDER.index(type(entry))


def misdirected_flows(translated: Set[Translation], wanted: Set[Translation]) -> set[Translation]:
    """Return the translated UDP flows whose backend no longer serves their destination."""
    return {
        flow
        for flow in translated
        if flow not in wanted and Translation(flow.destination, 0, flow.backend) not in wanted
    }


def untranslated_flows(flows: Set[Translation], wanted: Set[Translation]) -> set[Translation]:
    """Return the UDP flows to a virtual IP or a published port that lead to no backend of it."""
    destinations = {(translation.destination, translation.port) for translation in wanted}
    return {
        flow
        for flow in misdirected_flows(flows, wanted)
        if {(flow.destination, flow.port), (flow.destination, 0)} & destinations
    }


def table_script(old: NftTable | None, new: NftTable) -> str:
    """Return the input of `nft -f` that turns `old` into `new` in one transaction.

    With `old` None, whatever the kernel holds under that name is replaced. No change gives "".
    Only chains that differ are written, so the others keep their place in the round robin.
    """
    if old == new:
        return ""
    if old is None or not new.chains or _skeleton(old) != _skeleton(new):
        lines = [f"add table {new.name}", f"delete table {new.name}"]
        if new.chains:
            lines.append(f"add table {new.name}")
            for name, content in new.sets.items():
                kind = "map" if " : " in content.type else "set"
                body = f"type {content.type}; {content.options}".strip()
                lines.append(f"add {kind} {new.name} {name} {{ {body} }}")
            lines += _table_changes(NftTable(new.name), new)
    else:
        lines = list(_table_changes(old, new))
    return "".join(f"{line}\n" for line in lines)


def _skeleton(table: NftTable) -> object:
    hooks = {name: chain.hook for name, chain in table.chains.items() if chain.hook}
    return hooks, {name: content.type for name, content in table.sets.items()}


def _table_changes(old: NftTable, new: NftTable) -> Iterator[str]:
    table = new.name
    changed = {name: chain for name, chain in new.chains.items() if old.chains.get(name) != chain}
    for name, chain in changed.items():
        yield f"flush chain {table} {name}" if name in old.chains else _add(table, name, chain)
    for name, chain in changed.items():
        yield from (f"add rule {table} {name} {rule}" for rule in chain.rules)
    for name, content in new.sets.items():
        before = old.sets[name].elements if name in old.sets else {}
        if before == content.elements:
            continue
        if gone := sorted(key for key, _ in before.items() - content.elements.items()):
            yield f"delete element {table} {name} {{ {', '.join(gone)} }}"
        if come := sorted(content.elements.items() - before.items()):
            listed = ", ".join(f"{key} : {value}" if value else key for key, value in come)
            yield f"add element {table} {name} {{ {listed} }}"
    unused = sorted(old.chains.keys() - new.chains.keys())
    yield from (f"flush chain {table} {name}" for name in unused)
    yield from (f"delete chain {table} {name}" for name in unused)


def _add(table: str, name: str, chain: NftChain) -> str:
    return f"add chain {table} {name}" + (f" {{ {chain.hook}; }}" if chain.hook else "")
