"""Kill managers at random moments while their group changes. No write may be lost.

    python -m tests.harness.faults.kills --kills 200 --seed 1

Each swarm has five hosts: managers, workers, and hosts outside of the swarm. Repeatedly one host
joins, is promoted or demoted, or changes its address. At a random moment of that change one or two
managers are killed (SIGKILL). A quorum always stays alive (`killplan`), so writes must succeed
again within a time limit. The killed daemons start again, some with another address, some only
after the next kill. Then every node must get the state that its role requires. Writers at all hosts
write all the time, and at the end of a swarm every acknowledged write must be stored. Every third
seed has two stock managers.

The report of a failure has its seed. `--seed N --kills 10` repeats the same choices, but not the
exact timing.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from bench.counters import (
    OUTRUN,
    REQUEST_ERRORS,
    Journal,
    WriteCounter,
    Writer,
    audit,
    create_counter,
    read_counter,
)
from bench.managers import PORT, Manager, OurManager, StockManager, init_body
from tests.harness.faults.killplan import Change, Plan, Roles
from tests.harness.faults.nemesis import START_SECONDS, elections, host_of
from tests.harness.lab.lan import Lan
from tests.harness.lab.rest import ApiError, Rest

HOSTS = 5
FOUNDERS = 3  # managers at the start; of the other hosts one is a worker and one is outside
KILLS_PER_SWARM = 10
# Latest moment of a kill, in seconds after the request. If a change ends earlier, the kill follows
# immediately. Changes of roles are different, because they take effect after the response.
MOMENT_SECONDS_MAX = {"join": 2.0, "promote": 4.0, "demote": 3.0, "move": 1.0}
# Time limits from a kill to the next accepted write. The first is for groups that elect a leader
# after 1.1 to 1.4 s. The second allows two failed elections with stock timing (10 to 19 s).
QUICK_SECONDS_MAX, SLOW_SECONDS_MAX = 10.0, 60.0
# A write takes milliseconds. If writes before a kill took longer than this, the machine is too busy
# for the first limit.
WRITE_SECONDS_MAX = 0.5
CALL_SECONDS = 60.0  # time limit of one request; a change of address gives up by itself after 40 s
SETTLE_SECONDS_MAX = 150.0  # time limit until all nodes have the state that their roles require
STUCK_SECONDS = 30.0  # after this time, and each time it passes again, stuck stock nodes get help
AWAY_SECONDS_MAX = 4.0
WRITE_PAUSE_SECONDS = 0.2


class Broken(RuntimeError):
    """A guarantee was violated."""


@dataclass
class Tally:
    """The numbers of kills and writes, and the faults found, of all swarms in this run."""

    kills: int = 0
    broken_off: int = 0
    accepted: int = 0
    faults: list[str] = field(default_factory=list)
    leaderless: dict[str, float] = field(default_factory=dict)
    """Kind of group -> longest time between two accepted writes, in seconds."""

    def __str__(self) -> str:
        longest = ", ".join(f"{kind} {value:.1f} s" for kind, value in self.leaderless.items())
        return (
            f"{self.kills} kills, longest without a leader: {longest or 'none'}; "
            f"{self.broken_off} operations broken off; {self.accepted} writes acknowledged; "
            f"{len(self.faults)} faults"
        )


def ask(node: Manager, method: str, path: str, body: object = None) -> Any:
    """Make one REST request over a new connection. A failure raises one of `REQUEST_ERRORS`."""
    with Rest(node.socket, CALL_SECONDS) as rest:
        return rest.call(method, path, body)


class Swarm:
    """Five hosts with their roles in the swarm. A client at each of them writes all the time."""

    def __init__(self, lan: Lan, nodes: list[Manager], pool: ThreadPoolExecutor, seed: int) -> None:
        self.nodes = {node.name: node for node in nodes}
        self._lan = lan
        self._pool = pool
        self._rng = random.Random(f"kills {seed}")
        self._away: set[str] = set()
        self._ids: dict[str, str] = {}  # host -> last known id of its node
        self._rows: dict[str, dict[str, Any]] = {}  # host -> its node as managers list it
        self.journal = Journal()
        self._counters: list[WriteCounter] = []
        self._over = threading.Event()
        self._writers: list[Future[None]] = []

    # Beginning and end

    def found(self) -> None:
        """Create a swarm of three managers and a worker. Then start a client at every host."""
        first, *others = self.nodes.values()
        body = init_body(first.ip) | {"Spec": {"Dispatcher": {"HeartbeatPeriod": 2_000_000_000}}}
        ask(first, "POST", "/swarm/init", body)
        for number, node in enumerate(others[:FOUNDERS], 2):
            self._join(node, first, "Manager" if number <= FOUNDERS else "Worker")
        self.settle()
        may_write = threading.Event()
        may_write.set()
        for name, node in self.nodes.items():
            counter = create_counter_at(first, name)
            self._counters.append(counter)
            writer = Writer(
                name, name, partial(getattr, node, "socket"), counter, WRITE_PAUSE_SECONDS
            )
            self._writers.append(self._pool.submit(writer.run, self.journal, may_write, self._over))

    def dismiss(self) -> None:
        """Stop the clients that write."""
        self._over.set()
        wait(self._writers)

    def faults(self) -> list[str]:
        """Stop writing. Returns every lost acknowledged write and every term with two leaders."""
        for name in sorted(self._away):
            self._start(name)
        self.settle()
        self.dismiss()
        ends = [
            {led.name: read_counter_at(self.nodes[name], led) for led in self._counters}
            for name in sorted(self.roles().managers)
        ]
        found = ["managers show different counters"] if any(end != ends[0] for end in ends) else []
        # The leader may change at any time here, so any refused write may have been applied before.
        found += audit(self.journal.all(), ends[0], [(0.0, time.perf_counter())])
        split = {
            term: ids for term, ids in elections([*self.nodes.values()]).items() if len(ids) > 1
        }
        return found + [f"two leaders in term {term}: {ids}" for term, ids in split.items()]

    # One kill

    def kill(self, tally: Tally) -> str:
        """Start a change, kill managers during it, and check that the group recovers.

        Returns a report line.
        """
        plan = self._draw()
        quick = self.roles().is_quick(plan) and self._write_seconds() < WRITE_SECONDS_MAX
        change = plan.change
        leader = self._leader()
        running = set(self.nodes) - self._away
        via = self._rng.choice(sorted(self.roles().managers - self._away))
        operation = self._pool.submit(self._change, change, self.nodes[via])
        self._wait_for_the_moment(change, operation)
        killed = time.perf_counter()
        for name in plan.killed:
            os.kill(self.nodes[name].pid, signal.SIGKILL)
        for name in plan.killed:
            self.nodes[name].kill()  # waits until the process has ended, and kills its children too
        tally.kills += 1
        victims = ", ".join(f"{n} (leader)" if n == leader else n for n in sorted(plan.killed))
        summary = f"{change}, killed {victims}"
        limit = QUICK_SECONDS_MAX if quick else SLOW_SECONDS_MAX
        try:
            self.journal.accepted_after(time.perf_counter(), running - plan.killed, limit)
        except TimeoutError:
            raise Broken(f"{summary}: no leader within {limit:.0f} s") from None
        self._come_back(plan)
        failure = operation.exception(2 * CALL_SECONDS)
        if failure is not None and not isinstance(failure, REQUEST_ERRORS):
            raise failure
        tally.broken_off += failure is not None
        try:
            seconds = self.settle()
        except TimeoutError as error:
            raise Broken(f"{summary}: {error}") from None
        silent = longest_silence(self.journal, killed)
        kind = "stock" if self.roles().stock else "quick" if quick else "slow"
        tally.leaderless[kind] = max(silent, tally.leaderless.get(kind, 0.0))
        if silent > SLOW_SECONDS_MAX:
            raise Broken(f"{summary}: no accepted write for {silent:.0f} s")
        end = f"broken off ({failure})"[:90] if failure is not None else "done"
        return f"{summary}: {silent:.1f} s without a write, {end}, settled after {seconds:.1f} s"

    def _write_seconds(self) -> float:
        """Return how long the slowest of the latest accepted writes took."""
        accepted = [one for one in self.journal.all() if one.outcome == "accepted"]
        return max((one.ended - one.begun for one in accepted[-20:]), default=0.0)

    def _draw(self) -> Plan:
        plan = self.roles().draw(self._leader(), self._rng)
        while plan is None:  # too many managers are stopped
            self._start(sorted(self._away)[0])
            self.settle()
            plan = self.roles().draw(self._leader(), self._rng)
        return plan

    def _wait_for_the_moment(self, change: Change, operation: Future[None]) -> None:
        """Wait for a random time, so that the kill can interrupt `operation` at any point."""
        seconds = self._rng.uniform(0, MOMENT_SECONDS_MAX[change.kind])
        end = time.perf_counter() + seconds
        wait([operation], seconds)
        if change.kind in ("promote", "demote"):
            time.sleep(max(0.0, end - time.perf_counter()))

    def _come_back(self, plan: Plan) -> None:
        """Start the stopped daemons, some of them with a new address.

        If only one is stopped, it may stay so during the next kill.
        """
        rng, managers = self._rng, self.roles().managers
        back = sorted(self._away | plan.killed)
        rng.shuffle(back)
        sure = plan.killed & managers - {plan.change.subject}
        self._away |= plan.killed
        if sure and len(self._away) == 1 and rng.random() < 0.25:
            return
        for name in back:
            time.sleep(rng.uniform(0, AWAY_SECONDS_MAX))
            node = self.nodes[name]
            if name in sure and isinstance(node, OurManager) and rng.random() < 0.25:
                host_of(node).change_ip(self._lan.spare_ip())
            self._start(name)

    def _start(self, name: str) -> None:
        node = self.nodes[name]
        if isinstance(node, OurManager):
            node.args = ("--engine", "none", "--advertise-addr", node.ip)
        node.start(START_SECONDS)
        self._away.discard(name)

    # What operators do

    def _change(self, change: Change, via: Manager) -> None:
        """Carry out a change of the group through the manager `via`.

        Raises one of `REQUEST_ERRORS` if a kill interrupts it.
        """
        node = self.nodes[change.subject]
        if change.kind == "join":
            self._join(node, via, "Manager")
        elif change.kind == "move":
            self._move(node)
        else:
            role = "manager" if change.kind == "promote" else "worker"
            set_role(via, self._ids[change.subject], role)

    def _join(self, node: Manager, via: Manager, role: str) -> None:
        body = {
            "ListenAddr": f"0.0.0.0:{PORT}",
            "AdvertiseAddr": node.ip,
            "RemoteAddrs": [f"{via.ip}:{PORT}"],
            "JoinToken": ask(via, "GET", "/swarm")["JoinTokens"][role],
        }
        ask(node, "POST", "/swarm/join", body)

    def _move(self, node: Manager) -> None:
        """Give the host a second address and make it the manager's address."""
        host, before = host_of(node), node.ip
        host.add_ip(self._lan.spare_ip())
        try:
            ask(node, "POST", "/swarmd/address", {"AdvertiseAddr": host.ip})
        except ApiError:  # the address did not change
            host.ip = before
            raise

    # What comes of it

    def roles(self) -> Roles:
        """Return the role of each host, as the managers listed it when the swarm last settled."""
        managers = {name for name, row in self._rows.items() if row["Spec"]["Role"] == "manager"}
        return Roles(
            managers=frozenset(managers),
            workers=frozenset(set(self._rows) - managers),
            outside=frozenset(set(self.nodes) - set(self._rows)),
            away=frozenset(self._away),
            stock=frozenset(n for n, node in self.nodes.items() if isinstance(node, StockManager)),
        )

    def _leader(self) -> str:
        leads = (n for n, row in self._rows.items() if row.get("ManagerStatus", {}).get("Leader"))
        return next(leads, "")

    def settle(self) -> float:
        """Wait until every running node has the state that its role requires. Returns the seconds.

        Nodes that no host uses any more are removed, as an operator would do. Raises TimeoutError.
        """
        begun = helped = time.monotonic()
        while lacks := self._look():
            if time.monotonic() - helped > STUCK_SECONDS:
                self._help_stock_nodes()
                helped = time.monotonic()
            if time.monotonic() - begun > SETTLE_SECONDS_MAX:
                raise TimeoutError(f"not within {SETTLE_SECONDS_MAX:.0f} s: {lacks}")
            time.sleep(0.3)
        return time.monotonic() - begun

    def _help_stock_nodes(self) -> None:
        """Do what an operator does for stock engines that do not recover by themselves.

        One whose join was interrupted leaves (docs/reference/protocol.md#as-a-manager). One that a
        stock leader lists as down although its heartbeats arrive is restarted (#heartbeats there).
        """
        stock = self.roles().stock
        for name in sorted(stock - self._away):
            node, row = self.nodes[name], self._rows.get(name, {})
            with suppress(*REQUEST_ERRORS):
                state = ask(node, "GET", "/info")["Swarm"]
                alone = _knows_no_cluster(state) and _had_no_entries(node)
                if alone or state["LocalNodeState"] not in ("active", "inactive"):
                    ask(node, "POST", "/swarm/leave?force=true")
                elif row and row["Status"]["State"] == "down" and self._leader() in stock:
                    node.restart()

    def _look(self) -> str:
        """Compare the state of every running host with the managers' list of nodes.

        Returns the differences, or "". Nodes that no host uses any more are removed.
        """
        states = {}
        for name in sorted(set(self.nodes) - self._away):
            try:
                states[name] = ask(self.nodes[name], "GET", "/info")["Swarm"]
            except REQUEST_ERRORS as error:
                return f"{name} does not answer: {error}"
        for name, state in states.items():
            if state["LocalNodeState"] == "inactive":
                self._ids.pop(name, None)
            elif state["LocalNodeState"] == "active":
                self._ids[name] = state["NodeID"]
            else:
                return f"{name} is {state['LocalNodeState']}: {state.get('Error')}"
        rows = self._list(states)
        if not rows:
            return "no manager lists the nodes"
        lacks = [
            lack
            for name, state in states.items()
            if (id := self._ids.get(name)) and (lack := self._lack(name, state, rows.get(id)))
        ]
        ghosts = sorted(set(rows) - set(self._ids.values()))
        self._rows = {name: rows[id] for name, id in self._ids.items() if id in rows}
        for id in ghosts:
            self._remove(id, rows[id])
        return "; ".join(lacks + [f"node {id} has no host" for id in ghosts])

    def _list(self, states: dict[str, Any]) -> dict[str, dict[str, Any]]:
        """Return all nodes by id, from the first manager that can list them."""
        for name, state in states.items():
            if state["ControlAvailable"]:
                with suppress(*REQUEST_ERRORS):
                    return {row["ID"]: row for row in ask(self.nodes[name], "GET", "/nodes")}
        return {}

    def _lack(self, name: str, state: dict[str, Any], row: dict[str, Any] | None) -> str:
        """Return how the host `name` differs from what its node object `row` requires, or "".

        `state` is what the host itself reports. `row` is None if the managers do not list the node.
        """
        if row is None:
            return f"{name} is in a swarm that does not list it"
        wanted = row["Spec"]["Role"] == "manager"
        address = f"{self.nodes[name].ip}:{PORT}"
        status = row.get("ManagerStatus") or {}
        is_manager = (status.get("Reachability"), status.get("Addr")) == ("reachable", address)
        if wanted != is_manager or wanted != state["ControlAvailable"] or (status and not wanted):
            return f"{name} is to be a {row['Spec']['Role']} at {address}: {status}, {state}"
        if _knows_no_cluster(state):
            return f"{name} cannot read the swarm: {state.get('Error')}"
        return "" if row["Status"]["State"] == "ready" else f"{name} is {row['Status']}"

    def _remove(self, id: str, row: dict[str, Any]) -> None:
        """Remove a node from the swarm. If it became a manager, it is demoted first."""
        via = self.nodes[sorted(self.roles().managers - self._away)[0]]
        with suppress(*REQUEST_ERRORS):
            if row.get("ManagerStatus"):
                set_role(via, id, "worker")
            else:
                ask(via, "DELETE", f"/nodes/{id}?force=true")

    def free_a_host(self) -> None:
        """Sometimes make a worker leave the swarm, if there is no host left that could join."""
        roles = self.roles()
        if roles.workers and not roles.outside and self._rng.random() < 0.5:
            name = sorted(roles.workers)[0]
            ask(self.nodes[name], "POST", "/swarm/leave")
            self.settle()


def _knows_no_cluster(state: dict[str, Any]) -> bool:
    """Whether a host says that it is a manager, but cannot read the swarm.

    A stock manager that died before its first entries stays like that. It gives no vote either,
    although a stock leader lists it as reachable.
    """
    return bool(state["ControlAvailable"]) and not state.get("Cluster", {}).get("ID")


def _had_no_entries(node: Manager) -> bool:
    """Whether the Raft log of a stock manager was empty at its last start."""
    return "lastindex: 0," in node.log.rpartition("newRaft")[2].partition("\n")[0]


def set_role(via: Manager, id: str, role: str) -> None:
    """Promote or demote a node. Retries if the node changed since it was read."""
    while True:
        node = ask(via, "GET", f"/nodes/{id}")
        path = f"/nodes/{id}/update?version={node['Version']['Index']}"
        try:
            ask(via, "POST", path, node["Spec"] | {"Role": role})
            return
        except ApiError as error:
            if OUTRUN not in str(error):
                raise


def create_counter_at(node: Manager, name: str) -> WriteCounter:
    """Through this manager, create a config in whose labels a client counts its writes."""
    with Rest(node.socket, CALL_SECONDS) as rest:
        return create_counter(rest, name)


def read_counter_at(node: Manager, counter: WriteCounter) -> dict[str, str]:
    """Return the labels in which a client counted its writes, as this manager shows them."""
    with Rest(node.socket, CALL_SECONDS) as rest:
        return read_counter(rest, counter)[1]


def longest_silence(journal: Journal, since: float) -> float:
    """Return the longest time without an accepted write since `since`, in seconds."""
    ends = (one.ended for one in journal.all() if one.outcome == "accepted")
    moments = [since, *sorted(end for end in ends if end > since), time.perf_counter()]
    return max(later - earlier for earlier, later in pairwise(moments))


@contextmanager
def swarm(seed: int) -> Iterator[Swarm]:
    """Start a swarm on five new hosts. For every third seed two are stock engines."""
    with ExitStack() as stack:
        lan = stack.enter_context(Lan())
        nodes: list[Manager] = []
        for number in range(1, HOSTS + 1):
            if seed % 3 == 0 and number in (2, 4):
                nodes.append(stack.enter_context(StockManager(f"e{number}", lan=lan)))
            else:
                nodes.append(stack.enter_context(OurManager(f"m{number}", lan=lan)))
        pool = stack.enter_context(ThreadPoolExecutor(HOSTS + 1))
        made = Swarm(lan, nodes, pool, seed)
        stack.callback(made.dismiss)
        made.found()
        yield made


def run(seed: int, kills: int, tally: Tally, keep: Path | None) -> None:
    """Kill managers `kills` times in one swarm. Faults go to `tally`, logs to `keep`."""
    with swarm(seed) as group:
        try:
            for number in range(1, kills + 1):
                group.free_a_host()
                print(f"seed {seed} {number}/{kills} {group.kill(tally)}", flush=True)
            faults = group.faults()
        except (RuntimeError, *REQUEST_ERRORS) as error:
            faults = [str(error)]
        attempts = group.journal.all()
        tally.accepted += sum(attempt.outcome == "accepted" for attempt in attempts)
        for fault in faults:
            print(f"FAULT seed {seed}: {fault}", flush=True)
            tally.faults.append(fault)
        if faults and keep is not None:
            for node in group.nodes.values():
                (keep / f"{seed}.{node.name}.log").write_text(node.log)


def main() -> int:
    """Test one swarm after the other until managers were killed `--kills` times.

    Returns 1 if there was a fault.
    """
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--kills", type=int, default=200, help="how many")
    parser.add_argument("--seed", type=int, default=1, help="of the first swarm")
    parser.add_argument("--keep", type=Path, help="existing directory for the logs of failures")
    options = parser.parse_args()
    tally, seed = Tally(), options.seed
    while tally.kills < options.kills:
        run(seed, min(KILLS_PER_SWARM, options.kills - tally.kills), tally, options.keep)
        seed += 1
    print(tally)
    return 1 if tally.faults else 0


if __name__ == "__main__":
    sys.exit(main())
