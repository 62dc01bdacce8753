"""Open PostgreSQL transactions through a virtual IP while hosts are without a network.

Needs Debian's package postgresql.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.images import POSTGRES, import_postgres, require_postgres
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

PSQL = "psql -U postgres -At -v ON_ERROR_STOP=1"
ORPHAN_SECONDS_MAX = 30


@pytest.fixture
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    require_postgres()
    with Lab() as made:
        yield made


def deploy(lab: Lab) -> None:
    """Run the service `db` on the host "server", and `app` on the host "client"."""
    for host in ("server", "client"):
        import_postgres(lab.engines[host])
    lab.manager.docker("network", "create", "-d=overlay", "back")
    lab.service("db", "--network=back", on="server", image="postgres", script=POSTGRES)
    lab.service("app", "--network=back", on="client", image="postgres", script="sleep 9999")
    lab.wait_running("db")
    create = "create table counter as select 0 as n"
    wait_until("the server responds", lambda: at_server(lab, create), 120, 1)


def at_server(lab: Lab, query: str) -> str:
    return lab.inside("server", "db", f'{PSQL} -h 127.0.0.1 -c "{query}"').stdout.strip()


def sessions(lab: Lab) -> int:
    return int(at_server(lab, "select count(*) from pg_stat_activity where client_addr << '10/8'"))


@contextmanager
def transaction(lab: Lab, name: str = "db") -> Iterator[subprocess.Popen[str]]:
    """Yield a psql in `app` that has locked the counter's row, and waits for its next command."""
    lab.wait_running("app")
    ready = f"pg_isready -h {name}"
    wait_until("it connects", lambda: not lab.inside("client", "app", ready).returncode, 90, 0.5)
    docker = ["docker", "-H", f"unix://{lab.engines['client'].socket}", "exec", "-i"]
    command = [*docker, lab.container("client", "app"), *PSQL.split(), "-h", name]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as psql:
        try:
            assert psql.stdin and psql.stdout
            print("begin; update counter set n = n + 1;", file=psql.stdin, flush=True)
            assert [psql.stdout.readline() for _ in range(2)] == ["BEGIN\n", "UPDATE 1\n"]
            yield psql
        finally:
            psql.kill()


@contextmanager
def outage(lab: Lab, *hosts: str) -> Iterator[None]:
    """Unplug hosts. The block begins when the gossip has dropped the client."""
    for host in hosts:
        lab.lan.host(host).unplug()
    lookup = "nslookup -type=a tasks.app"
    wait_until(
        "it is dropped", lambda: "Name:" not in lab.inside("server", "db", lookup).stdout, 60, 0.5
    )
    yield
    for host in hosts:
        lab.lan.host(host).plug()


def commit(psql: subprocess.Popen[str]) -> None:
    assert psql.communicate("commit;\n", timeout=60)[0] == "COMMIT\n"


def wait_down(lab: Lab, host: str) -> None:
    wait_until("it is down", lambda: lab.get(f"/nodes/{host}")["Status"]["State"] == "down", 120, 1)


@pytest.mark.parametrize("docker_engine", ["none", "leader", "client"])
def test_transaction_outlasts_an_outage_unless_its_client_is_given_up(
    lab: Lab, docker_engine: str
) -> None:
    lab.start_engines("server", "client")
    if docker_engine == "leader":
        lab.stock("leader")
    lab.node("server")
    (lab.stock if docker_engine == "client" else lab.node)("client")
    deploy(lab)
    name = "tasks.db" if docker_engine == "client" else "db"  # its virtual IPs need IPVS
    for host in ("server", "client"):
        with transaction(lab, name) as psql:
            with outage(lab, host):
                time.sleep(5)
            commit(psql)
    assert len(lab.tasks("db") + lab.tasks("app")) == 2

    with transaction(lab, name), outage(lab, "client"):
        assert sessions(lab) == 1
        wait_down(lab, "client")
        # The server does not wait for the host, which may never come back.
        wait_until("the session ends", lambda: not sessions(lab), ORPHAN_SECONDS_MAX, 0.5)
    with transaction(lab, name) as psql:
        commit(psql)
    assert at_server(lab, "select n from counter") == "3"


def test_reboot_of_the_clients_host_leaves_no_session(lab: Lab) -> None:
    lab.start_engines("server", "client")
    lab.node("server")
    lab.node("client")
    deploy(lab)
    with transaction(lab), outage(lab, "client"):
        lab.power_off("client")
        lab.engines["client"].start()
        lab.nodes["client"].start()
        assert sessions(lab) == 1
    wait_until("the session ends", lambda: not sessions(lab), ORPHAN_SECONDS_MAX, 0.5)


def test_transaction_outlasts_an_outage_of_all_managers(lab: Lab) -> None:
    lab.start_engines("leader", "server", "client")
    lab.node("leader").docker("swarm", "update", "--dispatcher-heartbeat=5s")
    for host in ("server", "client"):
        lab.node(host, manager=True)
    deploy(lab)
    with transaction(lab) as psql:
        with outage(lab, *lab.nodes):
            time.sleep(70)  # longer than any timer of the leader or of the network service
        listing = ("node", "ls", "--format={{.Status}}")
        states = partial(lab.manager.docker, *listing, check=False)
        wait_until("all are ready", lambda: states().stdout == "Ready\n" * 3, 90, 0.5)
        commit(psql)
    assert len(lab.tasks("db") + lab.tasks("app")) == 2
