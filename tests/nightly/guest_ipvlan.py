"""A service in an ipvlan network of swarm scope. Needs a kernel with ipvlan."""

from __future__ import annotations

from tests.harness.lab.engines import require_engine
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab


def test_a_task_answers_in_the_lan_and_knows_its_service() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        docker, lan = lab.node("m", manager=True).docker, lab.lan.prefix
        config = (f"--subnet={lan}.0/24", f"--ip-range={lan}.224/28", "--opt=parent=eth0")
        docker("network", "create", "--config-only", *config, "here")
        docker("network", "create", "--driver=ipvlan", "--scope=swarm", "--config-from=here", "lan")
        lab.service("site", "--network=lan", "--hostname=site")
        lab.wait_running("site", timeout=300)
        address = f"{lan}.225"  # the engine reserves the range's first address for a gateway
        assert f"inet {address}/24" in lab.inside("m", "site", "ip address").stdout
        outside, fetch = lab.lan.host("outside"), ["busybox", "wget", "-qO-", address]
        wait_until("the task answers", lambda: outside.run(fetch, check=False).stdout == "site\n")
        assert lab.inside("m", "site", "wget -qO- tasks.site").stdout == "site\n"
