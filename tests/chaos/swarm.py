"""Three hosts, a pipeline and two registries, set up as in docs/guide/production.md."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import shlex
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

from tests.harness.lab.hub import LOGIN, serve_registries
from tests.harness.lab.lan import Lan, wait_until
from tests.harness.lab.machines import DiskMachine

T = TypeVar("T")
HOSTS = ("h1", "h2", "h3")
DISK_MEGABYTES = 3000
COMMAND_TIMEOUT_SECONDS = 660  # release.sh itself gives up after ten minutes

_CONFIGURE = """
cp hosts /etc/hosts; cp cert.pem /etc/ssl/certs/ca-certificates.crt
rm /etc/dpkg/dpkg.cfg.d/*  # dpkg must sync its files, as on a real host
"""
# Each host has a client that is nearly always inside a transaction, with a lock on the host's row.
_TELLER = """
export PGPASSWORD=$(cat /run/secrets/postgres_password)
while sleep 1; do
  while echo "BEGIN; UPDATE tellers SET began = now() WHERE host = '$NODE';"; do
    sleep 2; echo 'COMMIT;'
  done | psql -q -v ON_ERROR_STOP=1 'host=db user=postgres connect_timeout=5'
done
"""
_CREATE_TELLERS = (
    "swarmctl service create --detach --name teller --mode global --network shop_default "
    "--secret postgres_password --env 'NODE={{.Node.Hostname}}' --stop-signal KILL "
    f"postgres:17 sh -c {shlex.quote(_TELLER)}"
)
# This needs neither the engine nor swarmd, so it also finds a server that they have forgotten.
_PSQL = """
pid=$(pgrep --oldest --exact postgres); server=$(readlink /proc/$pid/exe)
timeout 20 nsenter --target $pid --mount ${server%/*}/psql -qAt -U postgres"""
_TRACES = """
ip -brief link | cut -d' ' -f1 | cut -d@ -f1; ip -4 rule; ip -4 route show table all
nft list tables | grep swarmd || true; iptables-save | grep '^-'
docker network ls --format 'network {{.Name}}'; docker ps --all --format 'container {{.Names}}'
grep -o ' /run/swarmd/[^ ]*' /proc/mounts || true
"""


def log(text: str) -> None:
    print(time.strftime("%T"), text, flush=True)


def on_each(hosts: Sequence[str], act: Callable[[str], T]) -> list[T]:
    """Call `act` for all hosts at the same time, and return the results."""
    with ThreadPoolExecutor(len(HOSTS) + 1) as pool:
        return list(pool.map(act, hosts))


class Swarm:
    """The machines, and ways to command and observe them. What fails raises RuntimeError."""

    def __init__(self, lan: Lan, scratch: Path, layers: Sequence[Path], logs: Path) -> None:
        self.lan, self.logs = lan, logs
        self.folder = scratch / "shared/shop"
        """The copy of examples/shop in which all machines run their commands."""
        self.machines = {
            name: DiskMachine(lan, name, scratch, layers, DISK_MEGABYTES)
            for name in (*HOSTS, "pipeline")
        }
        self.numbers = itertools.count(2)
        """Unused numbers for versions and names."""
        self.database_host = HOSTS[0]
        """Where the database has last answered."""
        self.backup_host = HOSTS[0]
        self.fresh_traces: set[str] = set()
        self.page = ""

    def run(self, host: str, script: str, seconds: int = COMMAND_TIMEOUT_SECONDS) -> str:
        """Run and record an operator's commands. Exported variables last until the next call."""
        exports = f"/mnt/shared/{host}.exports"
        lines = f"touch {exports}; . {exports}; cd /mnt/shared/shop\n{script}\nexport -p >{exports}"
        with (self.logs / "commands.log").open("a", buffering=1) as record:
            print(time.strftime("%T"), f"{host}$ {script}", file=record)
            try:
                shell = f"timeout --verbose {seconds} bash -ec {shlex.quote(lines)} 2>&1"
                output = self.machines[host].run(shell)
            except RuntimeError as error:
                output = str(error).removeprefix(shell)
                print(_without_tokens(output), file=record)
                raise RuntimeError(_without_tokens(f"{script}{output}")) from None
            record.write(_without_tokens(output))
        return output

    def ctl(self, arguments: str) -> str:
        """Run swarmctl on a manager."""
        return self.run(self.manager(), f"swarmctl {arguments}")

    def get(self, path: str, host: str | None = None) -> Any:
        """Return the JSON with which swarmd responds on `host`, or on a manager."""
        curl = "curl -sS --fail-with-body --max-time 30 --unix-socket /run/swarmd/swarmd.sock"
        return json.loads(self.machines[host or self.manager()].run(f"{curl} 'http://h{path}'"))

    def is_manager(self, host: str) -> bool:
        """Whether `host` answers as a manager that has a leader."""
        with contextlib.suppress(RuntimeError):
            return bool(self.get("/nodes", host))
        return False

    def manager(self) -> str:
        """Return the first host that answers as a manager. Waits for an election."""
        what = "a manager has a leader"
        return str(wait_until(what, lambda: next(filter(self.is_manager, HOSTS), ""), 30, 2))

    def nodes(self, manager: str | None = None) -> dict[str, Any]:
        """Return the newest node of each host name."""
        nodes = sorted(self.get("/nodes", manager), key=lambda node: node["CreatedAt"])
        return {node["Description"].get("Hostname"): node for node in nodes}

    def query(self, sql: str, host: str | None = None, database: str = "shop") -> list[str]:
        """Return the rows from the PostgreSQL that runs on `host`, or on `database_host`."""
        machine = self.machines[host or self.database_host]
        return machine.run(f"{_PSQL} {database} -c {shlex.quote(sql)}").splitlines()

    def traces(self, host: str) -> set[str]:
        """Return a line for each link, rule, route, network, container and mount of a host."""
        return {f"{host}: {line}" for line in self.machines[host].run(_TRACES).splitlines()}

    def set_up(self, source: Path) -> None:
        """Follow the page in `source` up to the first release, and start the tellers."""
        self.page = (source / "docs/guide/production.md").read_text()
        shutil.copytree(source / "examples/shop", self.folder)
        serve_registries(self.lan, self.folder, HOSTS)
        on_each(list(self.machines), lambda name: self.run(name, _CONFIGURE))
        login = " ".join(f"{name}={value}" for name, value in LOGIN.items())
        self.run("pipeline", f"systemctl stop swarmd swarmd-net; export {login}")
        [settings] = re.findall(r"^```ini\n(.*?)^```", self.page, re.M | re.S)
        configure = f"echo '{settings}' >>/etc/default/swarmd; systemctl restart swarmd"
        on_each(HOSTS, lambda host: self.run(host, configure))
        self.fresh_traces = set().union(*on_each(HOSTS, self.traces))
        for host, command in self.commands_of_page():
            if "join-token" in command:
                command += " >token"
            self.run(host, command.replace("--token TOKEN", "--token $(cat token)"))
            if command.startswith("./release.sh"):
                break
        where = "service ps --filter desired-state=running --format '{{.Node}}' shop_db"
        self.database_host = self.ctl(where).strip()
        rows = f"SELECT unnest(ARRAY{list(HOSTS)}) AS host, timestamptz 'epoch' AS began"
        self.query(f"CREATE TABLE tellers AS {rows}", database="postgres")
        self.run("h1", _CREATE_TELLERS)

    def commands_of_page(self) -> Iterator[tuple[str, str]]:
        """Yield each command with its machine, which the first line of a block names."""
        for where, block in re.findall(r"^```sh\n(.*?)\n(.*?)^```", self.page, re.M | re.S):
            yield from itertools.product(re.findall(r"h\d|pipeline", where), block.splitlines())

    def save_logs(self) -> None:
        """Write each host's journal and its view of the swarm into `logs`."""
        script = """
        exec 2>&1; set +e -x; ctl='timeout 20 swarmctl'
        $ctl info; df /; timeout 20 docker ps --all
        $ctl node ls && $ctl volume ls && $ctl service ps --no-trunc $($ctl service ls -q)
        for name in $(timeout 20 docker ps --all --format '{{.Names}}'); do
          timeout 20 docker logs --timestamps --tail 25 $name
        done
        journalctl --no-pager; true"""

        def save(host: str) -> None:
            with contextlib.suppress(RuntimeError):
                (self.logs / f"{host}.log").write_text(self.machines[host].run(script))

        on_each(HOSTS, save)


def _without_tokens(text: str) -> str:
    return re.sub(r"(SWMTKN|SWMKEY)-\S+", r"\1-...", text)
