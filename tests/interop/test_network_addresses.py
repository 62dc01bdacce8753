"""Which addresses overlay networks get: subnets that no node uses, and no IPv6."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.quorum import rest

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


def subnet_of(lab: Lab, network: str) -> str:
    def configs() -> object:
        return lab.get(f"/networks/{network}")["IPAM"]["Config"]

    return str(wait_until(f"{network} has a subnet", configs)[0]["Subnet"])


def new_subnet(lab: Lab, network: str) -> str:
    lab.manager.docker("network", "create", "--driver", "overlay", network)
    return subnet_of(lab, network)


def test_subnets_from_the_pool_avoid_those_that_nodes_use() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w")
        lab.lan.host("m").run(["ip", "route", "add", "10.0.0.0/23", "dev", "eth0"])
        lab.node("m", manager=True)
        assert subnet_of(lab, "ingress") == "10.0.2.0/24"

        lab.engines["m"].docker("network", "create", "--subnet", "10.0.3.0/24", "local")
        assert new_subnet(lab, "first") == "10.0.4.0/24"

        for subnet in ("10.0.2.0/24", "10.0.5.0/24"):
            lab.lan.host("w").run(["ip", "route", "add", subnet, "dev", "eth0"])
        worker = lab.node("w")
        worker.docker("network", "create", "--config-only", "--subnet", "10.0.6.0/24", "config")
        assert new_subnet(lab, "second") == "10.0.7.0/24"

        warning = "network ingress overlaps 10.0.2.0/24 of this host's route through eth0"
        wait_until("the worker warns", lambda: warning in str(rest(worker, "GET", "/info")))
        assert "overlaps" not in str(lab.get("/info"))


def test_ipv6_network_of_a_docker_manager_is_not_run_without_its_addresses() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("m", "w")
        manager, worker = lab.stock("m", manager=True), lab.node("w")
        # The network has no IPv6 subnet, because a manager of Engine 28 cannot allocate one.
        manager.docker("network", "create", "--driver", "overlay", "--attachable", "--ipv6", "six")
        lab.service("app", "--network", "six", "--restart-condition", "none", on="w")
        error = wait_until("the task is rejected", lambda: lab.error_of("app", "rejected"), 90)
        assert "create it again without --ipv6" in error
        done = worker.docker("run", "--rm", "--network", "six", "busybox", "true", check=False)
        assert "create it again without --ipv6" in done.stderr
        wait_until("w warns", lambda: "false names" in worker.docker("info").stderr)
        labels = lab.get("/nodes/w")["Description"]["Engine"]["Labels"]
        assert f"{lab.lan.prefix}.0/24" in labels["swarmd.subnets"].split(",")
