"""Sets up examples/shop by the commands of docs/guide/production.md, and releases it under load.

The lab has what the page says that a reader needs, and a Docker Hub of its own. Make that first,
with `python -m tests.harness.lab.hub`. `make test-example` does both, on Debian 13's engine.
"""

from __future__ import annotations

import itertools
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import gate, require_engine, wait_until
from tests.harness.lab.hub import HUB, LOGIN, SHOP, serve_registries
from tests.harness.lab.images import import_programs
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.process import ROOT
from tests.harness.lab.swarmds import Swarmd
from tests.harness.lab.volumes import ctl

pytestmark = [pytest.mark.engine, pytest.mark.timeout(1800)]

PAGE = (ROOT / "docs/guide/production.md").read_text()
HOSTS = ("h1", "h2", "h3")
REQUESTS_MIN = 10_000
REVISIONS_PER_ROUND = 4  # the good release, the bad one, its automatic rollback, and the manual one
# All machines share the test machine's processors. More clients starve the managers, so that
# Traefik's polls take longer than the stop delay.
CLIENTS = 3
REQUESTS_PER_SECOND_MAX = 60


def log(text: str) -> None:
    print(time.strftime("%T"), text)


def blocks(text: str, language: str) -> list[list[str]]:
    """Return the lines of each code block in this language."""
    found = re.findall(rf"^```{language}\n(.*?)^```$", text, re.M | re.S)
    return [block.splitlines() for block in found]


class ConfiguredSwarmd(Swarmd):
    """A daemon with the page's lines for /etc/default/swarmd."""

    def environment(self) -> dict[str, str]:
        [lines] = blocks(PAGE, "ini")
        return super().environment() | dict(line.split("=", 1) for line in lines)


class Reader:
    """Types the page's commands. All machines share one copy of the example's directory."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.lab, self.folder = lab, folder
        self.sections = re.split(r"^## ", PAGE, flags=re.M)[1:]
        self.variables: dict[str, str] = {}
        self._token = self._snapshot = ""

    def follow(self, title: str) -> str:
        """Run the commands of the next section that has any, and return their output.

        A block's first line names its machines. A command must fail if its comment says so.
        """
        while not blocks(section := self.sections.pop(0), "sh"):
            pass
        assert section.partition("\n")[0].endswith(title)
        return "".join(
            self.run(
                machine, command.replace("TOKEN", self._token).replace("SNAPSHOT", self._snapshot)
            )
            for where, *commands in blocks(section, "sh")
            for machine in re.findall(r"h\d|pipeline", where) or [self.lab.manager.name]
            for command in commands
        )

    def run(self, machine: str, command: str) -> str:
        """Run one line in a shell that has the variables which earlier lines have exported."""
        engine = self.lab.engines[machine]
        env = engine.environment() | {"DOCKER_HOST": f"unix://{engine.socket}"}
        env["PATH"] = f"{Path(sys.executable).parent}:{env['PATH']}"
        if machine in HOSTS:
            env["SWARMD_HOST"] = f"unix://{self.lab.nodes[machine].socket}"
        env |= LOGIN | self.variables
        env["CURL_CA_BUNDLE"] = str(self.folder / "cert.pem")  # The lab trusts no CA by default.
        script = f"touch ~/exports; . ~/exports\n{command}\nexport -p >~/exports"
        pipes = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.STDOUT,
        }
        words = ["bash", "-eo", "pipefail", "-c", script]
        shell = engine.host.popen(words, cwd=self.folder, env=env, text=True, **pipes)
        log(f"{machine}$ {command}")
        output = ""
        for line in shell.stdout or ():
            log(line.rstrip())
            output += line
        assert (shell.wait() != 0) == command.endswith("# fails"), output
        if "join-token" in command:
            self._token = output.strip()
        if "restic snapshots" in command:
            self._snapshot = re.findall(r"^[0-9a-f]{8}\b", output, re.M)[-1]
        return output


def prepare_machines(lab: Lab, folder: Path) -> None:
    """Give all machines the page's names and one trusted certificate, and start the registries."""
    serve_registries(lab.lan, folder, HOSTS)
    cert = folder / "cert.pem"
    for name in (*HOSTS, "pipeline"):
        host = lab.lan.host(name)
        host.run(["mount", "--bind", str(folder / "hosts"), "/etc/hosts"])
        host.run(["mount", "--bind", str(cert), "/etc/ssl/certs/ca-certificates.crt"])


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    require_engine(*PROGRAMS, "curl", "openssl", "rclone", "restic")
    require_compose()
    gate(None if (HUB / "storage").exists() else "`python -m tests.harness.lab.hub` has not run")
    folder = Path(shutil.copytree(ROOT / "examples/shop", tmp_path / "shop"))
    with Lab() as lab:
        prepare_machines(lab, folder)
        lab.start_engines(*HOSTS, "pipeline")
        for name in HOSTS:
            engine = ("--engine", f"unix://{lab.engines[name].socket}")
            daemon = lab.enter_context(ConfiguredSwarmd(name, lan=lab.lan, args=engine))
            lab.callback(lab.lan.host(name).kill_all, str(daemon.root))
            lab.nodes[name] = daemon
        yield Reader(lab, folder)
        for stack in ("proxy", "shop", "backup"):  # pytest shows this if the test has failed
            print(ctl(lab, "stack", "ps", "--no-trunc", stack, check=False).stdout)
            print(ctl(lab, "stack", "logs", "--tail=10", stack, check=False).stdout)


@contextmanager
def orders(lab: Lab, certificate: Path) -> Iterator[list[str]]:
    """Place orders at all hosts in turn, each on a new connection. Yields the statuses so far.

    Neither this client nor Traefik repeats a request. An error takes the place of its status.
    """
    client, context = lab.lan.host("client"), ssl.create_default_context(cafile=certificate)
    statuses: list[str] = []
    is_over = threading.Event()

    def order(address: str) -> str:
        try:
            with closing(HTTPSConnection(SHOP)) as connection:
                with client.inside():
                    plain = socket.create_connection((address, 443), timeout=60)
                connection.sock = context.wrap_socket(plain, server_hostname=SHOP)
                connection.request("POST", "/orders")
                response = connection.getresponse()
                response.read()
                return str(response.status)
        except (OSError, HTTPException) as error:
            return repr(error)

    def load() -> None:
        due = time.monotonic()
        for name in itertools.cycle(HOSTS):
            if is_over.wait(due - time.monotonic()):
                return
            due = time.monotonic() + CLIENTS / REQUESTS_PER_SECOND_MAX
            statuses.append(status := order(lab.nodes[name].ip))
            if status != "200":
                log(f"a request to {name} has failed: {status}")

    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(load) for _ in range(CLIENTS)]
        try:
            yield statuses
        finally:
            is_over.set()
    for future in clients:
        future.result()


def release_of(lab: Lab) -> dict[str, Any]:
    """Return the specs of the shop's containers, with their digests and the ids of secrets."""
    specs = (service["Spec"] for service in lab.get("/services"))
    found = {spec["Name"]: spec["TaskTemplate"]["ContainerSpec"] for spec in specs}
    for task in lab.wait_running("shop_web", 3):
        for key in ("Image", "Env", "Secrets"):
            assert task["Spec"]["ContainerSpec"][key] == found["shop_web"][key]
    return found


def repeat_releases(reader: Reader, revision: int) -> None:
    """Make a good and a bad release as the page does, and roll back to `revision`."""
    release = "DB_USER=shop_{0} DB_PASSWORD=$(openssl rand -hex 24) ./release.sh {0}"
    reader.run("pipeline", "sed -i '/import payments/d' app/shop.py")
    reader.run("pipeline", release.format(revision + 1))
    reader.run("pipeline", "echo 'import payments' >> app/shop.py")
    output = reader.run("pipeline", release.format(revision + 2) + "  # fails")
    assert f"back at revision {revision + 1}" in output
    reader.run("h1", f"swarmctl stack rollback shop {revision}")


def set_up_shop(reader: Reader) -> None:
    lab = reader.lab
    reader.follow("The swarm")
    lab.manager.docker("swarm", "update", "--dispatcher-heartbeat", "20s")  # test machines are busy
    reader.follow("Traefik")
    reader.follow("A user for the pipeline")
    assert "Order 1\n" in reader.follow("The first release")


def test_the_page_sets_up_a_shop_whose_releases_lose_no_request(reader: Reader) -> None:
    lab = reader.lab
    set_up_shop(reader)
    first, [database] = release_of(lab), lab.wait_running("shop_db")
    for name in HOSTS:  # each Traefik polls at its own time
        at_host = f"--resolve {SHOP}:443:{lab.nodes[name].ip} https://{SHOP}"
        reader.run("pipeline", f"curl -fsS --retry 5 --retry-all-errors {at_host}")
    assert "Welcome" in reader.run("pipeline", f"curl -fsSL http://{SHOP}")

    with orders(lab, reader.folder / "cert.pem") as statuses:
        assert "Hello!" in reader.follow("A good release")
        second = release_of(lab)
        assert second["shop_web"]["Secrets"] != first["shop_web"]["Secrets"]
        print("requests after the good release:", Counter(statuses))

        output = reader.follow("A bad release")
        assert "No module named 'payments'" in output and "back at revision 2" in output
        assert release_of(lab) == second
        print("requests after the bad release:", Counter(statuses))

        assert "Welcome!" in reader.follow("Rolling back")
        assert release_of(lab) == first
        print("requests after the rollback:", Counter(statuses))

        revision = 1
        while len(statuses) < REQUESTS_MIN:  # requests to an idle shop would prove nothing
            revision += REVISIONS_PER_ROUND
            repeat_releases(reader, revision)
            assert release_of(lab) == first
            print("requests after another round:", Counter(statuses))
    assert Counter(statuses).keys() == {"200"}, Counter(statuses)
    assert lab.wait_running("shop_db")[0]["ID"] == database["ID"]
    all_orders = f"Orders so far: {len(statuses) + 1}\n"
    assert all_orders in reader.run("pipeline", f"curl -fsS https://{SHOP}")


def provide_restic(reader: Reader) -> None:
    """Start a REST server for restic outside the swarm, and give h1 restic's image."""
    vault, engine = reader.lab.lan.host("vault"), reader.lab.engines["h1"]
    vault.popen(["rclone", "serve", "restic", "--addr=:8000", str(reader.folder.parent / "vault")])
    reader.variables["RESTIC_REPOSITORY"] = f"rest:http://{vault.ip}:8000/shop"
    reader.variables["RESTIC_PASSWORD"] = "medlar"
    import_programs(engine, "restic", "restic", "/etc/ssl/certs/ca-certificates.crt")
    engine.docker("tag", "restic", "restic/restic:0.18.0")


def test_the_page_restores_the_shop_after_the_loss_of_the_databases_host(reader: Reader) -> None:
    lab = reader.lab
    provide_restic(reader)
    set_up_shop(reader)
    del reader.sections[:3]  # the releases, which the other test makes
    reader.follow("Dumps")
    ctl(lab, "service", "update", "-d", "--schedule=0 0 29 2 *", "backup_dump")  # not at the hour
    assert "COPY public.orders" in reader.run("pipeline", "restic dump latest shop.sql")
    assert "Order 2\n" in reader.run("pipeline", f"curl -fsS -X POST https://{SHOP}/orders")

    node_id = lab.wait_running("shop_db")[0]["NodeID"]
    lost = lab.get(f"/nodes/{node_id}")["Description"]["Hostname"]
    lab.lan.host(lost).unplug()
    lab.lan.host(lost).kill_all()
    del lab.nodes[lost]
    wait_until("it is down", lambda: "Down" in ctl(lab, "node", "ls", check=False).stdout, 240, 5)
    wait_until("the database waits", lambda: lab.error_of("shop_db", "pending"), 120, 1)
    lab.wait_running("backup_tools", timeout=240)
    [[_, *commands]] = blocks(reader.sections[0], "sh")
    assert len(commands) <= 4
    reader.follow("Restoring a dump")
    curl = f"curl -fsS --retry 7 --retry-all-errors --resolve {SHOP}:443:{lab.manager.ip}"
    assert "Orders so far: 1\n" in reader.run("pipeline", f"{curl} https://{SHOP}")
    assert "Order 2\n" in reader.run("pipeline", f"{curl} -X POST https://{SHOP}/orders")
    assert not blocks("".join(reader.sections), "sh"), "every command of the page has run"

    def run(command: str) -> str:
        return reader.run(lab.manager.name, f"swarmctl {command}")

    run("task exec shop_db psql -U postgres -c 'DROP TABLE orders' shop")
    run("service run backup_dump  # fails")
    assert "COPY 1" in run("task exec backup_tools restore latest")
