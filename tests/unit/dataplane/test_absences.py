"""What a node concludes when another node's records disappear."""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest

from swarmd.dataplane import protocol
from swarmd.dataplane.plan import listings, topology
from swarmd.dataplane.plan.absences import Absence, Absences, Outcome
from swarmd.dataplane.plan.objects import TcpEnd
from swarmd.dataplane.protocol import AllocatedNetwork, AttachedNode, NodeAttachment, NodeConfig
from swarmd.dataplane.records import NetworkRecords, own_records
from tests.harness.lab.dataplane import INGRESS, at, overlay, task

BACK = overlay("back", 1)
NEAR, FAR, MANAGER, OTHER = (IPv4Address(f"192.0.2.{n}") for n in (2, 3, 4, 5))
NEAR_ROUTER, FAR_ROUTER, DB = (IPv4Address(f"10.0.1.{n}") for n in (2, 3, 10))
FAR_NODE = NodeConfig("far", FAR, FAR, attachments=(NodeAttachment(BACK, FAR_ROUTER),))
WITH_DB = own_records(FAR_NODE, [task("db.1", at(BACK, str(DB), "10.0.1.100"))], "far")
WITHOUT_DB = own_records(FAR_NODE, [], "far")
READY, DOWN = ((AttachedNode(FAR_ROUTER, FAR, down),) for down in (False, True))
NOTHING = Outcome(set(), set())
DAY = 86400


class Observer:
    """The node `near`, which has seen the task on the node `far`."""

    def __init__(self) -> None:
        self.absences = Absences()
        self.see(0, WITH_DB)

    def see(
        self,
        now: float,
        records: dict[str, NetworkRecords],
        nodes: tuple[AttachedNode, ...] = READY,
        *,
        dropped: bool = False,
        has_manager: bool = True,
    ) -> Outcome:
        node = NodeConfig(
            "near",
            NEAR,
            NEAR,
            managers=(MANAGER,),
            attachments=(
                NodeAttachment(BACK, NEAR_ROUTER),
                NodeAttachment(INGRESS, IPv4Address("10.0.0.2")),
            ),
            networks=(AllocatedNetwork(BACK.id, nodes=nodes),),
        )
        overlays = topology.overlays(node, [task("app", at(BACK, "10.0.1.50"))], records)
        owners, members = (
            [(BACK.id, "far")] if dropped else [],
            [str(MANAGER)] if has_manager else [],
        )
        outcome = self.absences.update(node, overlays, owners, members, now)
        self.overlay = self.absences.added_to(overlays[0])
        return outcome


@pytest.mark.parametrize(
    ("nodes", "has_manager", "lost_at"),
    [
        pytest.param(READY, True, None, id="ready"),
        pytest.param(READY, False, None, id="no manager"),
        pytest.param((AttachedNode(FAR_ROUTER, OTHER),), True, None, id="data path address"),
        pytest.param(DOWN, True, 1, id="down"),
        pytest.param(
            (*DOWN, AttachedNode(DB + 1, FAR)), True, 1, id="down behind a shared address"
        ),
        pytest.param((AttachedNode(NEAR_ROUTER, NEAR),), True, 60, id="removed"),
        pytest.param((), True, 61, id="Docker Engine"),
        pytest.param((), False, None, id="Docker Engine out of reach"),
    ],
)
def test_only_the_managers_give_a_task_up(
    nodes: tuple[AttachedNode, ...], has_manager: bool, lost_at: int | None
) -> None:
    near, both = Observer(), {DB, FAR_ROUTER}
    for now in (1, 60, 61, 3600):
        outcome = near.see(now, {}, nodes, dropped=now == 1, has_manager=has_manager)
        assert outcome == (Outcome(both, both) if now == lost_at else NOTHING)
        is_lost = lost_at is not None and now >= lost_at
        assert (DB in near.overlay.lost, DB in near.overlay.remote) == (is_lost, not is_lost)
        assert not list(near.overlay.backends())
    assert near.see(3601, WITH_DB) == Outcome(set(), both)
    assert not near.overlay.lost and list(near.overlay.backends())


def test_a_withdrawn_task_is_gone_at_once() -> None:
    assert Observer().see(1, WITHOUT_DB) == Outcome({DB}, set())


def test_a_node_that_is_down_but_still_gossips_keeps_its_connections() -> None:
    assert Observer().see(1, WITH_DB, DOWN) == NOTHING


def test_a_node_that_returns_has_time_to_name_its_tasks() -> None:
    near = Observer()
    assert near.see(1, WITHOUT_DB, dropped=True) == Outcome(set(), {FAR_ROUTER})
    assert near.see(10, WITHOUT_DB) == NOTHING
    assert near.see(11, WITHOUT_DB) == Outcome({DB}, {DB})
    assert near.see(DAY, WITHOUT_DB) == NOTHING and not near.absences.current


def test_records_of_another_network_do_not_count_as_a_return() -> None:
    near = Observer()
    in_ingress = NodeAttachment(INGRESS, IPv4Address("10.0.0.3"))
    relayed = own_records(NodeConfig("far", FAR, FAR, attachments=(in_ingress,)), [], "far")
    assert near.see(1, relayed, dropped=True) == near.see(DAY, relayed) == NOTHING


def test_a_suspicion_outlasts_a_restart() -> None:
    near = Observer()
    near.see(1, {}, dropped=True)
    saved = protocol.encode(near.absences.current)
    near.absences = Absences(protocol.decode(saved, tuple[Absence, ...]))
    assert near.see(DAY, {}) == NOTHING and DB in near.overlay.remote
    assert DB in near.see(DAY, {}, DOWN).gone


@pytest.mark.parametrize(
    ("prefix", "state", "is_listed"),
    [
        ("", "01", True),
        ("0000000000000000FFFF0000", "01", True),
        ("000077FD0000000000000000", "01", False),
        ("", "06", False),
    ],
)
def test_established_ipv4_sockets_are_read(prefix: str, state: str, is_listed: bool) -> None:
    line = f"   1: {prefix}0A01000A:1538 {prefix}0301000A:9C40 {state} 00000000:00000000 02:000A"
    expected = [TcpEnd("10.0.1.10", 5432, "10.0.1.3", 40000)] if is_listed else []
    assert listings.parse_sockets(line) == expected
