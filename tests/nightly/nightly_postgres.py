"""PostgreSQL behind a virtual IP, with PgBouncer as its clients' pool.

Needs Debian's packages postgresql and pgbouncer.
"""

from __future__ import annotations

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.images import POSTGRES, import_postgres, import_programs, require_postgres
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

ERROR_SECONDS_MAX = 2.0
PGBOUNCER = """
echo '"postgres" ""' >/tmp/users
cat >/tmp/pgbouncer.ini <<END
[databases]
postgres = host=db
[pgbouncer]
listen_addr = *
unix_socket_dir =
auth_type = trust
auth_file = /tmp/users
pool_mode = transaction
server_login_retry = 1
END
exec pgbouncer --user nobody /tmp/pgbouncer.ini
"""
CLIENTS = {
    # Its query is lost, and TCP repeats that at ever longer intervals.
    "busy": "select 1 \\watch 0.1",
    # It sends nothing while it waits for its result.
    "waiting": "select pg_sleep(999);",
}


def test_pooled_clients_get_an_error_when_the_servers_node_loses_power() -> None:
    require_engine(*PROGRAMS, "pgbouncer")
    require_postgres()
    with ThreadPoolExecutor() as threads, Lab() as lab:
        lab.start_engines("m", "w")
        for engine in lab.engines.values():
            import_postgres(engine)
        import_programs(lab.engines["m"], "pgbouncer", "pgbouncer")
        manager = lab.node("m", manager=True)
        manager.docker("swarm", "update", "--dispatcher-heartbeat", "5s")
        lab.node("w")
        manager.docker("network", "create", "--driver", "overlay", "back")
        healthy = ("--health-cmd", "pg_isready -h 127.0.0.1", "--health-interval", "1s")
        options = ("--network", "back", *healthy, "--health-start-period", "2m")
        lab.service("db", *options, on="w", image="postgres", script=POSTGRES)
        lab.wait_running("db")
        lab.service("pool", "--network", "back", on="m", image="pgbouncer", script=PGBOUNCER)
        lab.service("app", "--network", "back", on="m", image="postgres", script="sleep 9999")
        lab.wait_running("pool")
        lab.wait_running("app")
        command = ("exec", "-i", lab.container("m", "app"), "psql", "-h", "pool", "-p", "6432")

        def psql(script: str) -> tuple[subprocess.CompletedProcess[str], float]:
            words = (*command, "-U", "postgres", "-At", "-v", "ON_ERROR_STOP=1")
            done = lab.engines["m"].docker(*words, stdin=script, check=False, timeout=120)
            return done, time.time()

        wait_until("the server responds", lambda: psql("select 1")[0].stdout == "1\n", 60)
        clients = {name: threads.submit(psql, script) for name, script in CLIENTS.items()}
        seen = "select count(distinct query) from pg_stat_activity where query ~ '^select (1|pg_s)'"
        wait_until("both clients work", lambda: psql(seen)[0].stdout == "2\n", 60)

        lab.lan.host("w").unplug()
        lab.lan.host("w").kill_all()
        lost_at = time.time()

        def marked_down_at() -> str:
            node = lab.get("/nodes/w")
            return node["UpdatedAt"] if node["Status"]["State"] == "down" else ""

        down_at = datetime.fromisoformat(wait_until("w is down", marked_down_at, 90)).timestamp()
        for name, client in clients.items():
            done, ended_at = client.result()
            print(f"{name}: {ended_at - down_at:+.2f} s after the node was marked down")
            assert done.returncode != 0 and "server" in done.stderr, done.stderr
            assert lost_at < ended_at < down_at + ERROR_SECONDS_MAX

        anywhere = ("--constraint-rm", "node.hostname==w")
        manager.docker("service", "update", "--detach", "--no-resolve-image", *anywhere, "db")
        wait_until("the pool has a new server", lambda: psql("select 1")[0].stdout == "1\n", 120)
