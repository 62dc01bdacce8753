"""A swarmd node beside a stock engine, with real containers. Needs a kernel with IPVS and ESP."""

from __future__ import annotations

from contextlib import closing

from tests.harness.lab.dataplane import Wiretap
from tests.harness.lab.intruder import no_packet_lost
from tests.harness.lab.lan import wait_until
from tests.harness.lab.overlay import Lab


def test_stock_engine_balances_into_our_task_and_encrypts_both_ways() -> None:
    with Lab() as lab:
        lab.start_engines("ours", "stock")
        ours, stock = lab.node("ours", manager=True), lab.stock("stock")
        ours.docker("network", "create", "-d", "overlay", "--opt", "encrypted", "secret")
        for port, host in enumerate(("ours", "stock"), 8080):
            options = ("--network", "secret", "--hostname", f"on-{host}", "-p", f"{port}:80")
            lab.service(f"web-{host}", *options, on=host)
        for host in ("ours", "stock"):
            lab.wait_running(f"web-{host}", timeout=300)
        client = lab.lan.host("client")

        def through_mesh(address: str, port: int) -> str:
            wget = f"busybox timeout 5 busybox wget -qO- http://{address}:{port}/"
            return client.run(wget.split(), check=False).stdout.strip()

        wait_until("their mesh, our task", lambda: through_mesh(stock.ip, 8080) == "on-ours", 120)
        wait_until("our mesh, their task", lambda: through_mesh(ours.ip, 8081) == "on-stock", 120)

        def reaches(source: str, target: str) -> bool:
            # By the virtual IP, and with packets that fill the MTU.
            script = (
                f"timeout 10 wget -qO- http://web-{target}/ && "
                f"ping -c 1 -s 3000 tasks.web-{target} >/dev/null && echo pinged"
            )
            output = lab.inside(source, f"web-{source}", script).stdout
            return output.split() == [f"on-{target}", "pinged"]

        with closing(Wiretap(lab.lan.host("ours"))) as tap:
            wait_until("their virtual IP, our task", lambda: reaches("stock", "ours"), 120)
            wait_until("our virtual IP, their task", lambda: reaches("ours", "stock"), 120)
            spis, plain = tap.take()
        assert len(spis) == 2
        assert plain <= {4096}, "only the ingress network is not encrypted"

        with no_packet_lost(lab, "ours", "web-ours", "tasks.web-stock", seconds=40):
            ours.ctl("network", "rotate-keys")
        with closing(Wiretap(lab.lan.host("ours"))) as tap:
            assert reaches("stock", "ours")
            new_spis, plain = tap.take()
        assert (len(new_spis), new_spis & spis, plain - {4096}) == (2, set(), set())
