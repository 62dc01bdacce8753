"""Helpers for a swarm with several managers, through the stock CLI at any of them."""

from __future__ import annotations

from typing import Any, TypeAlias

from tests.harness.lab.engines import Engine, wait_until
from tests.harness.lab.process import DaemonProcess
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

Node: TypeAlias = Engine | Swarmd


# With this option a dead node is noticed after six seconds instead of fifteen.
SOON_MISSED = ("--dispatcher-heartbeat", "2s")
# Seconds that two stock managers may need to elect one of them after their leader's death. If one
# lacks the last entry it cannot win, and each time it stands first, both wait another 10 to 19 s.
# That can happen in every second round, so this allows 16 rounds of average length.
STOCK_ELECTION_SECONDS = 210


def init(node: Node, *options: str) -> None:
    """Start a swarm at this node. `options` are those of `docker swarm init`."""
    node.docker("swarm", "init", "--advertise-addr", node.ip, *options)


def join(node: Node, via: Node, role: str) -> None:
    """Let `node` join the swarm of the manager `via`, as "manager" or "worker"."""
    token = via.docker("swarm", "join-token", "-q", role).stdout.strip()
    done = node.docker("swarm", "join", "--token", token, f"{via.ip}:2377")
    assert done.stdout == f"This node joined a swarm as a {role}.\n"


def listed(at: Node) -> dict[str, tuple[str, str]]:
    """Return host name -> (status, manager status) from one manager; empty if it cannot list them.

    If two nodes have the same name, the ready one counts: a refused join may leave one that is
    down.
    """
    wanted = "{{.Hostname}}|{{.Status}}|{{.ManagerStatus}}"
    done = at.docker("node", "ls", "--format", wanted, check=False)
    if done.returncode != 0:
        return {}
    rows = [line.split("|") for line in done.stdout.splitlines()]
    rows.sort(key=lambda row: row[1:2] == ["Ready"])
    return {row[0]: (row[1], row[2]) for row in rows if len(row) == 3}


def wait_listed(at: Node, timeout: float = 60, **wanted: str) -> None:
    """Wait until nodes are listed like this: m1="Ready Leader", w1="Ready" (not a manager)."""
    seen: dict[str, tuple[str, str]] = {}

    def there() -> bool:
        nonlocal seen
        seen = listed(at)
        return all(" ".join(seen.get(name, ())).strip() == row for name, row in wanted.items())

    try:
        wait_until("the nodes are listed so", there, timeout, pause=0.2)
    except TimeoutError:
        raise TimeoutError(f"{at.name}: wanted {wanted}, listed {seen}") from None


def leader(at: Node) -> str:
    """Return the leader's host name, or ""."""
    return next((name for name, row in listed(at).items() if row[1] == "Leader"), "")


def wait_leader(at: Node, *among: str, timeout: float = 60) -> str:
    """Wait until one of these nodes leads. Returns its name."""
    found: str = wait_until(
        f"one of {among} leads",
        lambda: (name := leader(at)) in among and name,
        timeout,
        pause=0.2,
    )
    return found


def change(at: DaemonProcess, *command: str) -> None:
    """Run `docker node ...`. Retries if the node changed between its read and its write."""

    def done() -> bool:
        ran = at.docker("node", *command, check=False)
        if "update out of sequence" in ran.stderr:
            return False
        if ran.returncode != 0:
            raise RuntimeError(f"{at.name}: node {' '.join(command)}: {ran.stdout}{ran.stderr}")
        return True

    wait_until(f"node {command} goes through", done, 20, pause=0.2)


def label(at: Node, node: str, text: str) -> None:
    """Set the label `mark` of a node to `text`, through the manager `at`."""
    change(at, "update", "--label-add", f"mark={text}", node)


def label_of(at: Node, node: str) -> str:
    """Return the label that `label` has set for a node, as the manager `at` shows it."""
    wanted = "{{.Spec.Labels.mark}}"
    return at.docker("node", "inspect", "--format", wanted, node).stdout.strip()


def containers(engine: Engine) -> list[str]:
    """Return id and start time of the running containers, so that a test notices a restart."""
    ids = engine.docker("ps", "-q", "--no-trunc").stdout.split()
    shown = "{{.Id}} {{.State.StartedAt}}"
    return sorted(engine.docker("inspect", "--format", shown, id).stdout.strip() for id in ids)


def rest(at: DaemonProcess, method: str, path: str, body: Any = None) -> Any:
    """Make one call of the REST API. Returns the decoded answer. Raises `ApiError` on an error."""
    with Rest(at.socket, 30) as client:
        return client.call(method, path, body)


def join_body(node: Node, via: Node, role: str = "Manager") -> dict[str, Any]:
    """Return the body of POST /swarm/join for `node`, to join the swarm of the manager `via`."""
    return {
        "ListenAddr": "0.0.0.0:2377",
        "AdvertiseAddr": node.ip,
        "RemoteAddrs": [f"{via.ip}:2377"],
        "JoinToken": rest(via, "GET", "/swarm")["JoinTokens"][role],
        "Availability": "active",
    }


def keep_short_log(at: Node) -> None:
    """Take snapshots often and keep no older log entries, so that new members need a snapshot."""
    swarm = rest(at, "GET", "/swarm")
    spec = swarm["Spec"]
    spec["Raft"]["SnapshotInterval"] = 5
    spec["Raft"]["LogEntriesForSlowFollowers"] = 1
    rest(at, "POST", f"/swarm/update?version={swarm['Version']['Index']}", spec)
