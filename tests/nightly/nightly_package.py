"""The Debian package on fresh Debian 13 systems: installation, upgrades and removal.

The commands for the build and the installation are read from README.md, and those for the former
version from its own guide. The systems reach no registry, so their `nginx` is a busybox that serves
its host name. Needs mmdebstrap, and the project's git history.
"""

from __future__ import annotations

import contextlib
import http.client
import re
import shutil
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmd import VERSION
from tests.harness.checkout import copy_checkout
from tests.harness.history import export_commit
from tests.harness.lab.engines import gate, require_engine
from tests.harness.lab.lan import Host, Lan, wait_until
from tests.harness.lab.machines import IMAGE, Machine, download_debian, download_libraries
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(3600)]

FORMER_VERSION = "f5634629"  # 0.2.0
HOSTS = ("h1", "h2", "h3")
PORT = 8080
WAIT_SECONDS = 180
COMMIT = "git add -A; git -c user.name=a -c user.email=a@example.com commit -qm a --allow-empty"
# / responds with the task's host name, and /cgi-bin/back with that of a task of the service `back`.
IMPORT_NGINX = rf"""
mkdir -p image/site/cgi-bin; tar -xf {IMAGE} -C image
printf '#!/bin/sh\necho; wget -qO- http://back/\n' >image/site/cgi-bin/back
printf '#!/bin/sh\nhostname >/site/index.html; exec httpd -f -h /site\n' >image/bin/serve
chmod +x image/site/cgi-bin/back image/bin/serve
tar -c -C image . | docker import -c 'ENV PATH=/bin' -c 'CMD ["serve"]' -c 'STOPSIGNAL 9' - nginx
"""
CREATE_SERVICES = f"""
swarmctl network create --driver overlay net
echo hush | swarmctl secret create word -
create='swarmctl service create --detach --no-resolve-image --network net'
$create --name front --mode global --publish {PORT}:80 nginx
$create --name back --replicas 3 --secret word \
  --mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock nginx
"""
# All that swarmd may add to a host's network and to its engine.
NETWORK = """
ip -o link | cut -d: -f2; ip -4 rule; ip -4 route show table all
nft list tables; iptables-save | grep -v '^[#:]'
docker network ls --format '{{.Name}}'; docker ps --all --quiet
"""
FILES = """
find /etc /opt /run /usr /var/lib -xdev \\( -path /run/systemd -o -path /var/lib/docker \\) -prune \
  -o \\( -name 'swarmd*' -o -name 'swarmctl*' \\) -print
"""
PROCESSES = "find /proc -maxdepth 1 -ignore_readdir_race -user swarmd -o -user swarmd-net"


def shell_blocks(page: Path) -> list[str]:
    return re.findall(r"^```sh\n(.*?)^```$", page.read_text(), re.M | re.S)


def commands_of(block: str) -> list[str]:
    """Split a block of shell code into commands, each with its here-document."""
    return [found[0] for found in re.finditer(r"[^\n]*<<END\n.*?\nEND|[^\n]+", block, re.S)]


BUILD, FIRST_HOST, OTHER_HOSTS, DEPLOY = shell_blocks(ROOT / "README.md")[:4]


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    require_engine("busybox")
    made = download_debian(tmp_path_factory.mktemp("debian"))
    yield made
    shutil.rmtree(made)


@pytest.fixture(scope="module")
def packages(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Path]]:
    """Return the package of this checkout, and that of a later commit. lintian has passed them."""
    scratch = tmp_path_factory.mktemp("build")
    copy_checkout(scratch / "shared/source")
    with Host("builder") as host, Machine(host, scratch, [root]) as builder:
        builder.run("echo 'APT::Install-Recommends false;' >/etc/apt/apt.conf.d/less")
        builder.run("apt install git; cd /mnt/shared/source; git init -q")
        for _ in range(2):
            builder.run(f"cd /mnt/shared/source; {COMMIT}\n{BUILD}cp dist/*.deb ..")
        builder.run("apt install lintian; lintian --fail-on error /mnt/shared/source/dist/*.deb")
    yield sorted(scratch.glob("shared/*.deb"))
    shutil.rmtree(scratch)


@pytest.fixture
def scratch(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "shared").mkdir()
    yield tmp_path
    shutil.rmtree(tmp_path)


@contextlib.contextmanager
def three_machines(lan: Lan, scratch: Path, layers: Sequence[Path]) -> Iterator[list[Machine]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(Machine(lan.host(name), scratch, layers)) for name in HOSTS]


def copy_package(package: Path, scratch: Path, machines: Sequence[Machine]) -> None:
    shutil.copy(package, scratch / "shared")
    for machine in machines:
        machine.run(f"rm -f ./*.deb; cp /mnt/shared/{package.name} .")


def fetch(client: Host, machine: Machine, path: str = "/") -> str:
    """Return the host name with which a task responds through the mesh, or "" after a failure."""
    connection = http.client.HTTPConnection(machine.host.ip, PORT, timeout=20)
    with client.inside(), contextlib.closing(connection):
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode().strip() if response.status == 200 else ""
        except (OSError, http.client.HTTPException):
            return ""


def wait_for_tasks(client: Host, machines: Sequence[Machine], count: int, path: str = "/") -> None:
    """Wait until each machine leads to `count` different tasks, and to nothing that fails."""

    def all_respond() -> bool:
        seen = [{fetch(client, machine, path) for _ in range(30)} for machine in machines]
        return all("" not in names and len(names) == count for names in seen)

    wait_until(f"{count} tasks respond to {path}", all_respond, WAIT_SECONDS, 2)


def containers(machines: Sequence[Machine]) -> list[list[str]]:
    """Return the id, state and start time of each machine's containers."""
    fields = "{{.Id}} {{.State.Status}} {{.State.StartedAt}}"
    script = f"docker ps --all --quiet | xargs -r docker inspect --format '{fields}'"
    return [sorted(machine.run(script).splitlines()) for machine in machines]


def tasks(manager: Machine) -> list[str]:
    script = "swarmctl service ps --format '{{.ID}} {{.DesiredState}}' $(swarmctl service ls -q)"
    return sorted(manager.run(script).splitlines())


def upgrade(machine: Machine, manager: Machine, package: Path) -> None:
    """Install the package that is on `machine`, and wait until it is back in the swarm with it."""
    commit = re.findall(r"\.(\w+)~", package.name)[0]
    machine.run("apt install ./swarmd_*.deb")
    columns = "{{.Hostname}} {{.Status}} {{.SwarmdVersion}}"
    script = f"swarmctl node ls --format '{columns}' || true"
    wanted = f"{machine.host.name} Ready {VERSION}+{commit}\n"
    wait_until(wanted, lambda: wanted in manager.run(script), WAIT_SECONDS, 1)
    unreachable = "swarmctl node ls | grep Unreachable || true"
    wait_until("all are reachable", lambda: not manager.run(unreachable), WAIT_SECONDS, 1)
    assert machine.run("swarmctl --version") == f"swarmctl version {VERSION}, build {commit}\n"
    for unit in ("swarmd", "swarmd-net"):
        pid = machine.run(f"systemctl show --value --property MainPID {unit}").strip()
        assert machine.run(f"cat /proc/{pid}/cmdline").startswith("/usr/lib/swarmd/")
        assert machine.run(f"systemctl is-enabled {unit}") == "enabled\n"


@contextlib.contextmanager
def no_request_lost(client: Host, machines: Sequence[Machine], *paths: str) -> Iterator[None]:
    """Send up to 20 requests a second to each machine and path during the block. None may fail."""
    stop = threading.Event()

    def send(machine: Machine, path: str) -> list[str]:
        responses = []
        while not stop.wait(0.05):
            responses.append(fetch(client, machine, path))
        return responses

    with ThreadPoolExecutor(len(machines) * len(paths)) as pool:
        senders = {
            f"{machine.host.name}{path}": pool.submit(send, machine, path)
            for machine in machines
            for path in paths
        }
        try:
            yield
        finally:
            stop.set()
    sent = {target: len(sender.result()) for target, sender in senders.items()}
    lost = {target: sender.result().count("") for target, sender in senders.items()}
    print(f"requests sent: {sent}, lost: {lost}")
    assert min(sent.values()) > 50 and not any(lost.values())


def test_three_hosts_from_the_readme_to_the_purge(
    root: Path, packages: list[Path], scratch: Path
) -> None:
    install, init = commands_of(FIRST_HOST)
    install_too, join = commands_of(OTHER_HOSTS)
    [deploy] = commands_of(DEPLOY)  # three commands on the first host, and two on the others
    with Lan() as lan, three_machines(lan, scratch, [root]) as machines:
        client, (first, *others) = lan.host("client"), machines
        copy_package(packages[0], scratch, machines)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Machine.run, machines, (install, install_too, install_too)))
        for machine in machines:
            machine.run(IMPORT_NGINX)
        fresh = [machine.run(NETWORK) for machine in machines]

        printed = re.findall(r"swarmctl join --token \S+ \S+", first.run(init))[0]
        assert re.fullmatch(r"swarmctl join --token SWMTKN-1-… 10\.0\.0\.1:2377 *(#.*)?", join)
        for machine in others:
            machine.run(printed)
        first.run(deploy)
        wait_for_tasks(client, machines, 3)
        for machine in machines:
            owners = "stat -c %U /proc/$(systemctl show --value --property MainPID {})"
            for unit in ("swarmd", "swarmd-net"):
                assert machine.run(owners.format(unit)).strip() == unit
        first.run(
            "ls /usr/share/man/man1/swarmctl.1.gz /usr/lib/firewalld/services/swarmd.xml "
            "/etc/ufw/applications.d/swarmd; . /usr/share/bash-completion/completions/swarmctl"
        )

        before = containers(machines), tasks(first)
        copy_package(packages[1], scratch, machines)
        with no_request_lost(client, machines, "/"):
            for machine in machines:
                upgrade(machine, first, packages[1])
        assert (containers(machines), tasks(first)) == before

        swarm = "swarmctl info --format '{{.Swarm.NodeID}}'; swarmctl service ls --quiet"
        identity = first.run(swarm)
        first.run("apt remove swarmd; test ! -e /usr/lib/swarmd; apt install ./swarmd_*.deb")
        wait_until("it is the same", lambda: first.run(f"{swarm} || :") == identity, WAIT_SECONDS)
        wait_for_tasks(client, machines, 3)

        for machine, network in zip(machines, fresh, strict=True):
            assert machine.run(NETWORK) != network
            machine.run("apt purge swarmd")
            assert machine.run(NETWORK) == network
            assert machine.run(FILES) == ""
            assert machine.run(PROCESSES) == ""


def test_the_guides_installation_with_pip(root: Path, scratch: Path) -> None:
    blocks = shell_blocks(ROOT / "docs/guide/install.md")
    [install] = (block for block in blocks if "pip install" in block)
    copy_checkout(scratch / "shared/source")
    with Host("pip") as host, Machine(host, scratch, [root]) as machine:
        machine.run("apt install --no-install-recommends python3-venv iproute2 nftables conntrack")
        machine.run(f"cd /mnt/shared/source\n{install}swarmctl init --advertise-addr 127.0.0.1")
        assert machine.run("systemctl is-active swarmd swarmd-net").split() == ["active"] * 2
        assert machine.run("stat -c %U:%G /run/swarmd/swarmd.sock") == "swarmd:docker\n"
        machine.run(blocks[-1])
        assert machine.run(FILES) == ""


def install_former_version(root: Path, scratch: Path) -> Path:
    """Return a layer with Docker Engine and the former version, installed as its guide says."""
    source = scratch / "shared/former"
    source.mkdir()
    gate(export_commit(FORMER_VERSION, source))
    download_libraries(root, source)
    blocks = shell_blocks(source / "docs/guide/install.md")
    [install] = (block for block in blocks if "pip install" in block)
    with Host("former") as host, Machine(host, scratch, [root]) as machine:
        machine.run("apt install python3-venv iproute2 nftables conntrack docker.io")
        machine.run(f"cd /mnt/shared/former\n{install}")
        machine.run("systemctl stop swarmd swarmd-net docker")
    return machine.changes


def test_a_swarm_of_the_former_version_is_upgraded_under_load(
    root: Path, packages: list[Path], scratch: Path
) -> None:
    former = install_former_version(root, scratch)
    with Lan() as lan, three_machines(lan, scratch, [former, root]) as machines:
        client, (first, *others) = lan.host("client"), machines
        for machine in machines:
            machine.run(IMPORT_NGINX)
        first.run("swarmctl init")
        token = first.run("swarmctl join-token --quiet manager").strip()
        for machine in others:
            machine.run(f"swarmctl join --token {token} {first.host.ip}")
        first.run(CREATE_SERVICES)
        paths = ("/", "/cgi-bin/back")
        for path in paths:
            wait_for_tasks(client, machines, 3, path)
        backup = "--passphrase-file /mnt/shared/phrase /mnt/shared/swarm.bak"
        first.run(f"echo phrase >/mnt/shared/phrase; swarmctl backup create {backup}")
        objects = "swarmctl service ls --quiet | sort; swarmctl secret ls --quiet"
        saved = first.run(objects)

        before = containers(machines), tasks(first)
        copy_package(packages[0], scratch, machines)
        with no_request_lost(client, machines, *paths):
            for machine in machines:
                upgrade(machine, first, packages[0])
                machine.run("rm -r /opt/swarmd")
            for path in paths:
                wait_for_tasks(client, machines, 3, path)
        assert (containers(machines), tasks(first)) == before
        first.run("swarmctl service scale --detach back=4")  # old tasks reach a new one
        wait_for_tasks(client, machines, 4, "/cgi-bin/back")

        for machine in machines:
            machine.run("apt purge swarmd")
            assert machine.run(FILES) == ""
        assert containers(machines) == [[], [], []]
        first.run(f"apt install ./swarmd_*.deb; swarmctl backup restore {backup}")
        assert first.run(objects) == saved
        wait_for_tasks(client, [first], 3, "/cgi-bin/back")
