"""What must hold during a sequence, whenever its faults have ended, and at its end."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Callable, Iterator

from tests.chaos.client import Client
from tests.chaos.events import FAILURES, activate_nodes, end_faults
from tests.chaos.swarm import HOSTS, Swarm, log, on_each

ORDERS_IN_A_ROW = 9  # three proxies lead to three replicas
ADVICE_ROUNDS = 3
# The local port of each connection to port 5432 in any network namespace of a host, in hex.
_DATABASE_CONNECTIONS = """
stat -Lc '%i %n' /proc/[0-9]*/ns/net 2>/dev/null | sort -V | sort -nu | while read -r _ path; do
  awk '$3 ~ /:1538$/ && $3 !~ /^0100007F/ && $4 == "01" { print substr($2, 10) }' \
    ${path%/ns/net}/net/tcp || true
done"""


class Violation(Exception):
    """An invariant does not hold. Two runs have failed alike if their `rule` is equal."""

    def __init__(self, rule: str, *details: str) -> None:
        super().__init__("\n  ".join((rule, *details)))
        self.rule = rule


def check_copies(client: Client) -> None:
    if client.outdated:
        raise Violation("the database ran on an old or empty copy", *client.outdated[:3])


def check(swarm: Swarm, client: Client, patience: float) -> None:
    """End all faults, and require a healthy shop within `patience` seconds.

    After that time, the commands that swarmd names are run, and the time begins again.
    """
    end_faults(swarm)
    tried: list[str] = []
    while problems := _lasting(lambda: _problems(swarm, client), patience):
        said = {host: _warnings(swarm, host) for host in HOSTS}
        details = [*problems, *(f"{host} says: {line}" for host in HOSTS for line in said[host])]
        if not any(said.values()):
            raise Violation("swarmd says that all is well, but it is not", *details)
        advice = [
            (host, found[1])
            for host in HOSTS
            for line in said[host]
            if (found := re.search(r"`((?:swarmctl|systemctl|docker) [^`]+)`", line))
            and found[1] not in tried
        ]
        if not advice or len(tried) == ADVICE_ROUNDS:
            raise Violation("swarmd names no command that mends the swarm", *details)
        host, command = advice[0]
        log(f"  {problems[0]}; {host} advises `{command}`")
        tried.append(command)
        try:
            swarm.run(host, f"echo y | script -qec {shlex.quote(command)} /dev/null")
        except FAILURES as error:
            raise Violation("a command that swarmd names fails", str(error), *details) from None
    if problems := _lasting(lambda: _lost_orders(swarm, client), patience):
        raise Violation("the orders cannot be read", *problems)
    if problems := _lasting(lambda: _orphaned_sessions(swarm), patience):
        raise Violation("the database has sessions without a client", *problems)
    if problems := _lasting(lambda: _stuck_tellers(swarm), patience):
        raise Violation("a host commits no transactions", *problems)
    if problems := _lasting(lambda: _leftovers(swarm), patience):
        raise Violation("something is left behind", *problems)
    check_copies(client)


def check_removal(swarm: Swarm, patience: float) -> None:
    """Remove all services, leave the swarm, and require the hosts to be as they were before."""

    def added() -> Iterator[str]:
        yield from sorted(set().union(*on_each(HOSTS, swarm.traces)) - swarm.fresh_traces)

    swarm.ctl("service rm $(swarmctl service ls --quiet)")
    if left := _lasting(lambda: (line for line in added() if ": container " in line), patience):
        raise Violation("containers outlive their services", *left)
    on_each(HOSTS, lambda host: swarm.run(host, "swarmctl leave --force"))
    if left := _lasting(added, patience):
        raise Violation("something is left behind after leaving the swarm", *left)


def _lasting(find: Callable[[], Iterator[str]], seconds: float) -> list[str]:
    """Wait until `find` yields no problem. Returns those that it still yields after `seconds`."""
    deadline = time.monotonic() + seconds
    while True:
        is_last = time.monotonic() > deadline
        problems = []
        try:
            for problem in find():
                problems.append(problem)
                if not is_last:
                    break
        except FAILURES as error:
            problems.append(str(error))
        if is_last or not problems:
            return problems
        time.sleep(2)


def _problems(swarm: Swarm, client: Client) -> Iterator[str]:
    check_copies(client)
    manager = swarm.manager()
    activate_nodes(swarm, manager)
    nodes = swarm.nodes(manager)
    for host in HOSTS:
        if host not in nodes or nodes[host]["Status"]["State"] != "ready":
            yield f"{host} is not ready"
            continue
        role = nodes[host]["Spec"]["Role"]
        reachability = nodes[host].get("ManagerStatus", {}).get("Reachability")
        wanted = ("reachable", True) if role == "manager" else (None, False)
        if (reachability, swarm.is_manager(host)) != wanted:
            yield f"{host} does not act as a {role}"
    managers = sum(node["Spec"]["Role"] == "manager" for node in nodes.values())
    global_tasks = {"proxy_traefik": managers, "teller": len(HOSTS)}
    for service in swarm.get("/services?status=true", manager):
        name, mode = service["Spec"]["Name"], service["Spec"]["Mode"]
        replicas = global_tasks.get(name) or mode.get("Replicated", {}).get("Replicas")
        if replicas and (running := service["ServiceStatus"]["RunningTasks"]) != replicas:
            yield f"{name} has {running} of {replicas} tasks"
        if service.get("UpdateStatus", {}).get("State") in ("updating", "rollback_started"):
            yield f"{name} is still being updated"
    for host in HOSTS:
        if failure := next(filter(None, map(client.order, [host] * ORDERS_IN_A_ROW)), ""):
            yield f"the shop does not answer on {host}: {failure}"


def _warnings(swarm: Swarm, host: str) -> list[str]:
    """Return what `swarmctl info` finds wrong, without the engine's remarks on the kernel."""
    script = "timeout 60 {} info 2>&1 | grep -iE '^ *(warning|error|cannot)' || true"
    ours, engines = (swarm.machines[host].run(script.format(cli)) for cli in ("swarmctl", "docker"))
    return [line for line in ours.splitlines() if line not in engines]


def _lost_orders(swarm: Swarm, client: Client) -> Iterator[str]:
    confirmed = set(client.confirmed)
    if lost := sorted(confirmed - set(map(int, swarm.query("SELECT id FROM orders")))):
        raise Violation("confirmed orders are lost", f"{len(lost)}, from {lost[0]} to {lost[-1]}")
    return iter(())


def _orphaned_sessions(swarm: Swarm) -> Iterator[str]:
    columns = "client_addr, client_port, usename, state, state_change"
    sql = f"SELECT {columns} FROM pg_stat_activity WHERE client_addr != '127.0.0.1'"
    found = "".join(swarm.machines[host].run(_DATABASE_CONNECTIONS) for host in HOSTS)
    ports = sorted(int(port, 16) for port in found.split())
    if len(sessions := swarm.query(sql)) > len(ports):
        yield f"{len(sessions)} sessions for {len(ports)} clients, which have the ports {ports}"
        yield from sessions


def _stuck_tellers(swarm: Swarm) -> Iterator[str]:
    sql = "SELECT host, began FROM tellers WHERE began < now() - interval '6 s'"
    yield from swarm.query(sql, database="postgres")


def _leftovers(swarm: Swarm) -> Iterator[str]:
    states = {task["ID"]: task["Status"]["State"] for task in swarm.get("/tasks")}
    for host in HOSTS:
        machine = swarm.machines[host]
        for line in machine.run("docker ps --all --format '{{.Names}} {{.State}}'").splitlines():
            name, state = line.split()
            task_state = states.get(name.rpartition(".")[2])
            if task_state is None or (state == "running") != (task_state == "running"):
                yield f"{host}: the container {name} is {state}, its task is {task_state or 'gone'}"
        for name in machine.run("docker volume ls --quiet --filter dangling=true").split():
            if not re.fullmatch("shop_[a-z]+", name):
                yield f"{host}: nothing uses the volume {name}"
