"""Properties of the network service's plan, for any tasks and any records of other nodes."""

from __future__ import annotations

import re
from ipaddress import IPv4Address

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd.dataplane.plan.balancing import published_ports
from swarmd.dataplane.plan.changes import entry_changes, table_script
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.objects import KernelState, NftTable, SecurityPolicy
from swarmd.dataplane.plan.plan import plan
from swarmd.dataplane.plan.topology import overlays
from swarmd.dataplane.protocol import (
    Attachment,
    IngressPort,
    Network,
    NodeAttachment,
    NodeConfig,
    Port,
    TaskConfig,
    TaskState,
    mac_of,
)
from swarmd.dataplane.records import EndpointRecord, NetworkRecords, PeerRecord, own_records
from tests.harness.lab.dataplane import INGRESS, keys, overlay

NETWORKS = (INGRESS, overlay("a", 1), overlay("b", 2, 3), overlay("c", 4, encrypted=True))
HOSTS = [IPv4Address(f"192.0.2.{n}") for n in (1, 2, 3)]
NODE = NodeConfig(
    "node",
    HOSTS[0],
    HOSTS[0],
    ipsec_keys=keys(1, 2, 3),
    attachments=tuple(NodeAttachment(n, n.subnets[0].gateway + 1) for n in NETWORKS),
)
# Names are the only free text. None may show in a command.
HOSTILE = '"; EVIL }'

FEWER = settings(max_examples=40)

# Few values, so that they often collide.
any_address = st.builds(
    lambda subnet, host: IPv4Address(f"10.0.{subnet}.{host}"), st.integers(0, 4), st.integers(1, 6)
)
transports, numbers = st.sampled_from(["tcp", "udp", "sctp"]), st.integers(80, 82)


def inside(network: Network, first: int = 1) -> st.SearchStrategy[IPv4Address]:
    return st.sampled_from([s.cidr[n] for s in network.subnets for n in range(first, 7)])


def tuples(strategy: st.SearchStrategy, most: int, **options: object) -> st.SearchStrategy:
    return st.lists(strategy, max_size=most, **options).map(tuple)


def foreign_records(network: Network) -> st.SearchStrategy[NetworkRecords]:
    addresses = inside(network) | any_address
    peers = st.builds(
        PeerRecord,
        addresses,
        addresses.map(mac_of),
        st.sampled_from(HOSTS),
        st.booleans(),
        st.booleans(),
        key=st.sampled_from("xy"),
    )
    endpoints = st.builds(
        EndpointRecord,
        st.just(HOSTILE),
        addresses,
        st.just(HOSTILE),
        virtual_ip=st.none() | addresses,
        ports=tuples(st.builds(IngressPort, transports, numbers, numbers), 2),
        disabled=st.booleans(),
        key=st.just("x"),
    )
    return st.builds(NetworkRecords, tuples(peers, 5), tuples(endpoints, 5))


# Built once, because Hypothesis takes longer to check a new strategy than to draw from it.
FOREIGN_RECORDS = {network.id: foreign_records(network) for network in NETWORKS}
attachments = st.one_of(
    st.builds(Attachment, st.just(n), inside(n, 3), virtual_ip=st.none() | inside(n))
    for n in NETWORKS
)
tasks = st.builds(
    TaskConfig,
    st.just("task"),
    st.sampled_from(TaskState),
    st.just(HOSTILE),
    tuples(attachments, 3, min_size=1, unique_by=lambda one: one.network.id),
    ports=tuples(
        st.builds(Port, transports, numbers, numbers, st.sampled_from(["ingress", "host"])), 2
    ),
    client_address=st.booleans(),
)


@st.composite
def states(draw: st.DrawFn) -> KernelState:
    own_tasks = draw(tuples(tasks, 3))
    own, records = own_records(NODE, own_tasks), {}
    for network in NETWORKS:
        theirs, ours = draw(FOREIGN_RECORDS[network.id]), own[network.id]
        records[network.id] = NetworkRecords(
            theirs.peers + ours.peers, theirs.endpoints + ours.endpoints
        )
    found = overlays(NODE, own_tasks, records)
    return plan(Layout.of("/run"), NODE, own_tasks, found, published_ports(found, own_tasks))


@FEWER
@given(states())
def test_plan_refers_only_to_what_it_makes(state: KernelState) -> None:
    for namespace in (state.host, state.router):
        assert all(len(name) <= 15 for name in namespace.devices)
        for entry in namespace.entries:
            assert getattr(entry, "device", None) in (None, *namespace.devices)
            if isinstance(entry, SecurityPolicy) and entry.state:
                assert entry.state in namespace.entries
        # Two entries under one key would replace each other in every repair.
        assert len({entry.delete() for entry in namespace.entries}) == len(namespace.entries)
        for table in namespace.tables.values():
            script = table_script(None, table)
            assert "EVIL" not in script and "{  }" not in script
            assert set(re.findall(r"(?:goto|jump) ([\w.-]+)", script)) <= table.chains.keys()
            assert set(re.findall(r"@(?!th,)(\w+)", script)) <= table.sets.keys()


@FEWER
@given(states())
def test_virtual_ip_leads_only_into_the_network_of_its_client(state: KernelState) -> None:
    table = state.router.tables["ip swarmd"]
    for key, verdict in table.sets["virtual_ips"].elements.items():
        device, address = key.split(" . ")
        (network,) = (n for n in NETWORKS if n.subnet_of(IPv4Address(address)))
        assert device in ('"lo"', *(f'"gw{subnet.vni}"' for subnet in network.subnets))
        for rule in table.chains[verdict.removeprefix("goto ")].rules:
            assert network.subnet_of(IPv4Address(rule.split()[-1]))


@FEWER
@given(states(), states())
def test_entry_changes_lead_from_any_state_to_any_other(old: KernelState, new: KernelState) -> None:
    for found, wanted in ((old.host, new.host), (old.router, new.router)):
        kernel = {entry.delete(): entry for entry in found.entries}
        added, deleted = entry_changes(found.entries, wanted.entries)
        kernel |= {entry.delete(): entry for entry in added}
        for entry in deleted:
            del kernel[entry.delete()]
        assert set(kernel.values()) == wanted.entries
        assert entry_changes(wanted.entries, wanted.entries) == ([], [])


def run_script(script: str, chains: dict[str, list[str]], sets: dict[str, dict[str, str]]) -> None:
    """Do what nft does with these commands, and fail where it would."""
    for line in script.splitlines():
        verb, kind, _, _, name, rest = (line.split(" ", 5) + [""] * 2)[:6]
        items = [item.partition(" : ") for item in rest.strip("{ }").split(", ")]
        if kind == "table":
            chains.clear()
            sets.clear()
        elif kind in ("set", "map"):
            sets[name] = {}
        elif (verb, kind) == ("delete", "chain"):
            assert not any(f"goto {name}" in elements.values() for elements in sets.values())
            assert chains.pop(name) == []
        elif kind == "chain":
            assert (name in chains) == (verb == "flush")
            chains[name] = []
        elif kind == "rule":
            chains[name].append(rest)
        elif verb == "delete":
            for key, _, _ in items:
                del sets[name][key]
        else:
            assert not sets[name].keys() & {key for key, _, _ in items}
            sets[name] |= {key: value for key, _, value in items}


@FEWER
@given(states(), states())
def test_table_changes_lead_from_any_state_to_any_other(old: KernelState, new: KernelState) -> None:
    for found, wanted in ((old.host, new.host), (old.router, new.router)):
        for name, before in found.tables.items():
            after = wanted.tables.get(name, NftTable(name))
            chains, sets = {}, {}
            run_script(table_script(None, before), chains, sets)
            run_script(table_script(before, after), chains, sets)
            assert chains == {name: list(chain.rules) for name, chain in after.chains.items()}
            assert sets == {name: content.elements for name, content in after.sets.items()}
            assert table_script(after, after) == ""
