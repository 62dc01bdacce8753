"""The events of a sequence. A new one needs a row in `EVENTS`, and perhaps a function.

An event does not wait until the swarm has recovered, so the next one may meet its effects. A fault
that outlasts its event is ended by `end_faults`.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from typing import NamedTuple

from tests.chaos.swarm import HOSTS, Swarm, on_each
from tests.harness.lab.hub import REGISTRIES
from tests.harness.lab.lan import wait_until

FAILURES = (RuntimeError, TimeoutError)
"""What a command raises that has failed, or a wait for its effect."""
# Tasks are placed differently in each run, so a role replays better than a name.
HOST = (*HOSTS, "db", "other", "leader")
SECONDS = ("2", "5", "10", "15", "30", "60")
WAIT_SECONDS = 120

_FILL_DISK = """
for size in 1G 64M 4M 256K 4K; do
  while fallocate --offset $(stat -c %s /srv/filler || echo 0) --length $size /srv/filler
  do :; done
done 2>/dev/null
test $(df --output=avail /srv | tail -1) -lt 1024"""
_UPGRADE = "touch ../$HOSTNAME.upgrade; dpkg --install ../swarmd.deb; rm ../$HOSTNAME.upgrade"
# swarmd is not to blame if systemd gives up on the engine, or if dpkg meets a full disk.
_END_FAULTS = f"""
rm -f /srv/filler
if ! systemctl is-active --quiet docker; then
  systemctl reset-failed containerd docker.socket docker; systemctl start docker
fi
if [ -e ../$HOSTNAME.upgrade ]; then {_UPGRADE}; fi"""
_BACKUP = "--passphrase-file ../passphrase ../swarm.bak"


class Event(NamedTuple):
    """`act` gets the swarm, and one value from each of `choices`, with hosts by their names."""

    act: Callable[..., object]
    choices: tuple[tuple[str, ...], ...] = ()
    is_planned: bool = False
    """Whether operators do this only in a healthy swarm. A check then comes first."""


def resolve(swarm: Swarm, value: str) -> str:
    """Return the host that has the role `value`. Any other value is returned as it is."""
    if value == "leader":
        for host, node in swarm.nodes().items():
            if node.get("ManagerStatus", {}).get("Leader"):
                return host
        raise RuntimeError("the swarm has no leader")
    return {"db": swarm.database_host, "other": _others(swarm.database_host)[0]}.get(value, value)


def end_faults(swarm: Swarm) -> None:
    """Bring back the registries, the hosts' power and their disk space."""
    for name in REGISTRIES:
        swarm.lan.host(name).plug()
    on_each(HOSTS, lambda host: swarm.machines[host].boot())
    on_each(HOSTS, lambda host: swarm.machines[host].run(f"cd /mnt/shared/shop{_END_FAULTS}"))


def activate_nodes(swarm: Swarm, manager: str) -> None:
    """End all drains, also those that an older state of the swarm has brought back."""
    for node in swarm.nodes(manager).values():
        if node["Spec"]["Availability"] != "active":
            swarm.run(manager, f"swarmctl node update --availability active {node['ID']}")


def _others(host: str) -> list[str]:
    return [other for other in HOSTS if other != host]


def _hosts(host: str) -> tuple[str, ...]:
    return HOSTS if host == "all" else (host,)


def _on_host(script: str) -> Event:
    return Event(lambda swarm, host: swarm.run(host, script), (HOST,))


def _swarmctl(arguments: str, *choices: tuple[str, ...]) -> Event:
    return Event(lambda swarm, *values: swarm.ctl(arguments.format(*values)), choices)


def _reboot(swarm: Swarm, host: str) -> None:
    swarm.machines[host].shut_down()
    swarm.machines[host].boot()


def _power_off(swarm: Swarm, host: str) -> None:
    on_each(_hosts(host), lambda name: swarm.machines[name].cut_power())


def _power_cut(swarm: Swarm, host: str) -> None:
    _power_off(swarm, host)
    on_each(_hosts(host), lambda name: swarm.machines[name].boot())


def _outage(swarm: Swarm, host: str, seconds: str) -> None:
    with contextlib.ExitStack() as stack:
        for name in _hosts(host):
            if swarm.machines[name].is_on:
                swarm.lan.host(name).unplug()
                stack.callback(swarm.lan.host(name).plug)
        time.sleep(int(seconds))


def _registry_down(swarm: Swarm) -> None:
    for name in REGISTRIES:
        swarm.lan.host(name).unplug()


def _release(swarm: Swarm, code: str = "", command: str = "./release.sh $VERSION") -> str:
    """Run `command` in the pipeline, for a new version whose program ends with the line `code`."""
    version = next(swarm.numbers)
    address = swarm.lan.host(swarm.manager()).ip
    script = f"""
    (sed 's/ swarm.example.com//' hosts; echo {address} swarm.example.com) >/etc/hosts
    sed -i '/# version/d' app/shop.py; echo '{code}# version {version}' >>app/shop.py
    export VERSION={version} DB_USER=shop_{version} DB_PASSWORD=$(openssl rand -hex 24)
    {command}"""
    return swarm.run("pipeline", script)


def _bad_release(swarm: Swarm) -> None:
    before = _images(swarm)
    output = _release(swarm, "import payments  ", "if ./release.sh $VERSION; then exit 1; fi")
    if "back at revision" not in output or _images(swarm) != before:
        raise RuntimeError(f"the release has not returned to {before}:\n{output}")


def _images(swarm: Swarm) -> dict[str, str]:
    specs = (service["Spec"] for service in swarm.get("/services"))
    return {spec["Name"]: spec["TaskTemplate"]["ContainerSpec"]["Image"] for spec in specs}


def _cancel_release(swarm: Swarm, kind: str, signal: str, seconds: str) -> None:
    cancel = f"sed 's/^swarmctl/timeout --signal {signal} {seconds} &/' release.sh"
    command = f'sh -c "$({cancel})" - $VERSION || true'
    _release(swarm, "import payments  " if kind == "bad" else "", command)


def _roll_back(swarm: Swarm) -> None:
    # A stack with one release has none before it, but can return to that one.
    revision = "$(swarmctl stack rollback --dry-run shop >/dev/null || echo 1)"
    swarm.ctl(f"stack rollback --wait-timeout 10m shop {revision}")


def _edit(swarm: Swarm, service: str) -> None:
    swarm.ctl(f"service update --detach --env-add EDIT={next(swarm.numbers)} {service}")


def _remove_old_copy(swarm: Swarm, host: str) -> None:
    """Make room for a move of the database to `host`."""
    if "shop_data" in swarm.machines[host].run("docker volume ls --quiet").split():
        swarm.query("SELECT")  # raises unless the current copy is known to be elsewhere
        swarm.ctl(f"volume rm --force shop_data --node {host}")


def _move(swarm: Swarm, target: str, options: str = "") -> None:
    host = _others(swarm.database_host)[target == "last"]
    _remove_old_copy(swarm, host)
    swarm.ctl(f"volume move {options} shop_data {host}")
    if not options:
        swarm.database_host = host


def _import(swarm: Swarm, archive: str) -> None:
    """Replace the stopped database's files with an export of them, which may be cut short."""
    host, replace = swarm.manager(), "swarmctl volume import --replace shop_data"
    export = "swarmctl volume export shop_data 2>&1 >/tmp/data.tar"
    try:
        swarm.ctl("service scale shop_db=0")
        swarm.run(
            host,
            # An export warns while the task is still stopping.
            f"while {export} | grep 'can write'; do :; done\n"
            + {
                "whole": f"{replace} </tmp/data.tar",
                "cut": f"head -c 9M /tmp/data.tar | {replace} 2>&1 | grep incomplete",
            }[archive],
        )
    finally:
        swarm.ctl("service scale --detach shop_db=1")


def _prune_stopped(swarm: Swarm) -> None:
    """Prune all volumes at swarmd's socket while the database has no container."""
    try:
        swarm.ctl("service scale shop_db=0")
        swarm.run(
            swarm.database_host,
            "while docker ps --all --quiet --filter volume=shop_data | grep .; do sleep 1; done\n"
            "docker --host unix:///run/swarmd/swarmd.sock volume prune --all --force",
        )
    finally:
        swarm.ctl("service scale --detach shop_db=1")


def _drain(swarm: Swarm, host: str, option: str) -> None:
    if option == "move-volumes" and host == swarm.database_host:
        _remove_old_copy(swarm, _others(host)[0])
    swarm.ctl(f"node drain --timeout 4m --{option} {host}")


def _attach(swarm: Swarm, host: str) -> None:
    """Run a standalone container in a new overlay network."""
    network = f"visit{next(swarm.numbers)}"
    swarm.ctl(f"network create --driver overlay --attachable {network}")
    run = f"docker -H unix:///run/swarmd/swarmd.sock run --rm --network {network} --name {network}"
    # Only swarmd's resolver knows a name in this form.
    look_up = f"timeout 60 sh -c 'until nslookup {network}.{network}.; do sleep 1; done'"
    swarm.run(host, f"{run} postgres:17 {look_up}")


def _demote(swarm: Swarm, host: str) -> None:
    if not any(map(swarm.is_manager, _others(host))):
        successor = _others(host)[0]
        swarm.ctl(f"node promote {successor}")
        wait_until("a second manager runs", lambda: swarm.is_manager(successor), WAIT_SECONDS, 1)
    swarm.ctl(f"node demote {host}")


def _promote(swarm: Swarm) -> None:
    workers = [host for host, node in swarm.nodes().items() if node["Spec"]["Role"] == "worker"]
    swarm.ctl(f"node promote {(workers or HOSTS)[0]}")


def _join(swarm: Swarm, host: str, role: str, manager: str) -> None:
    """Replace the node of `host`, which has left the swarm, by a new one."""
    swarm.run(manager, f"swarmctl node rm --force {host}; swarmctl join-token -q {role} >token")
    swarm.run(host, f"swarmctl join --token-file token {manager}:2377")


def _rejoin(swarm: Swarm, host: str, role: str) -> None:
    def is_worker() -> bool:
        return not swarm.get("/info", host)["Swarm"]["ControlAvailable"]

    _demote(swarm, host)
    wait_until(f"{host} is a worker", is_worker, WAIT_SECONDS, 1)
    swarm.run(host, "swarmctl leave")
    _join(swarm, host, role, swarm.manager())


def _renew_pipeline(swarm: Swarm) -> None:
    """Give the pipeline a certificate that the swarm's present CA and state accept."""
    swarm.run(swarm.manager(), "rm -r ci; swarmctl user renew ci --out ci")
    [create] = (line for _, line in swarm.commands_of_page() if "context create" in line)
    swarm.run("pipeline", f"docker context rm production; {create}")


def _rotate_ca(swarm: Swarm) -> None:
    swarm.ctl("ca --rotate --quiet")
    _renew_pipeline(swarm)


def _rotate_unlock_key(swarm: Swarm) -> None:
    for command in ("update --autolock=true", "unlock-key --rotate", "update --autolock=false"):
        swarm.ctl(command)


def back_up(swarm: Swarm) -> None:
    """Replace the backup that `restore` uses."""
    host = swarm.manager()
    create = f"echo quince >../passphrase; swarmctl backup create {_BACKUP}.new"
    swarm.run(host, f"{create}; mv ../swarm.bak.new ../swarm.bak")
    swarm.backup_host = host


def _restore(swarm: Swarm) -> None:
    first, before = swarm.backup_host, swarm.nodes()
    root = swarm.get("/swarm")["TLSInfo"]["TrustRoot"]
    left = [host for host in HOSTS if host == first or swarm.is_manager(host)]
    on_each(left, lambda host: swarm.run(host, "swarmctl leave --force"))
    swarm.run(first, f"swarmctl backup restore --advertise-addr eth0 {_BACKUP}")
    has_same_root = swarm.get("/swarm")["TLSInfo"]["TrustRoot"] == root
    is_reachable = has_same_root and before[first]["Spec"]["Role"] == "manager"
    for host in _others(first):
        if host not in left:
            if is_reachable and swarm.nodes()[host]["ID"] == before[host]["ID"]:
                continue  # this worker reconnects by itself
            swarm.run(host, "swarmctl leave --force")
        _join(swarm, host, before[host]["Spec"]["Role"], first)
    _renew_pipeline(swarm)


def _force_cluster(swarm: Swarm, host: str) -> None:
    """Lose all other managers, and go on with `host`. If that was off, its state is outdated."""
    managers = [name for name, node in swarm.nodes().items() if "ManagerStatus" in node]
    survivor = host if host in managers else min(managers)
    lost = sorted(set(managers) - {survivor})
    on_each(lost, lambda name: _power_off(swarm, name))
    swarm.machines[survivor].boot()
    swarm.run(survivor, "rm -f /srv/filler")
    swarm.run(survivor, "swarmctl init --force-new-cluster --advertise-addr eth0")
    for name in lost:  # two of them together would continue the old cluster
        swarm.machines[name].boot()
        swarm.run(name, "rm -f /srv/filler")
        wait_until(f"{name} is back", lambda name=name: swarm.is_manager(name), WAIT_SECONDS, 2)


_KILL = "systemctl kill --kill-whom=main --signal=KILL"
_TARGET = ("first", "last")  # of the two hosts without the database
EVENTS = {
    # Events of hosts
    "reboot": Event(_reboot, (HOST,)),
    "power-cut": Event(_power_cut, ((*HOST, "all"),)),
    "power-off": Event(_power_off, (HOST,)),
    "restart-engine": _on_host("systemctl reset-failed docker; systemctl restart docker"),
    "restart-swarmd": _on_host("systemctl restart swarmd"),
    "restart-net": _on_host("systemctl restart swarmd-net"),
    "kill-engine": _on_host(f"{_KILL} docker"),
    "kill-containerd": _on_host(f"{_KILL} containerd"),
    "kill-swarmd": _on_host(f"{_KILL} swarmd"),
    "kill-net": _on_host(f"{_KILL} swarmd-net"),
    "upgrade": _on_host(_UPGRADE),
    "outage": Event(_outage, ((*HOST, "all"), SECONDS)),
    "fill-disk": _on_host(f"{_FILL_DISK}; sleep 10"),
    "registry-down": Event(_registry_down),
    "prune": _on_host("docker system prune --all --volumes --force"),
    "wait": Event(lambda _, seconds: time.sleep(int(seconds)), (SECONDS,)),
    # Events of operators
    "release": Event(_release),
    "bad-release": Event(_bad_release),
    "cancel-release": Event(_cancel_release, (("good", "bad"), ("INT", "KILL"), SECONDS[:5])),
    "rollback": Event(_roll_back),
    "edit": Event(_edit, (("shop_web", "shop_db"),)),
    "scale": _swarmctl("service scale --detach shop_web={}", ("1", "2", "4")),
    "migrate": _swarmctl("service run shop_migrate"),
    "drain": Event(_drain, (HOST, ("move-volumes", "leave-waiting"))),
    "move": Event(_move, (_TARGET,)),
    "start-move": Event(lambda swarm, target: _move(swarm, target, "--detach"), (_TARGET,)),
    "import": Event(_import, (("whole", "cut"),), is_planned=True),
    "prune-stopped": Event(_prune_stopped),
    "attach": Event(_attach, (HOST,), is_planned=True),
    "promote": Event(_promote),
    "demote": Event(_demote, (HOST,)),
    "rejoin": Event(_rejoin, (HOST, ("manager", "worker")), is_planned=True),
    "rotate-token": _swarmctl("join-token --rotate --quiet {}", ("manager", "worker")),
    "rotate-network-keys": _swarmctl("network rotate-keys"),
    "rotate-unlock-key": Event(_rotate_unlock_key, is_planned=True),
    "rotate-ca": Event(_rotate_ca, is_planned=True),
    "backup": Event(back_up),
    "restore": Event(_restore, is_planned=True),
    "force-cluster": Event(_force_cluster, (HOST,)),
}
