"""Hosts in their own namespaces, connected to a private switch. No packet leaves the machine.

A `Host` has one network, mount and host-name namespace, kept alive by a small holder process. The
holder reads from a pipe of the test run. If the test run dies, even by SIGKILL, the holder kills
every process in its namespaces, so no daemon outlives its test.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import itertools
import os
import random
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

_numbers = itertools.count(1)
_CLONE_NEWNET = 0x40000000

# Reads until the test run has ended, then kills the other processes in its namespaces.
_HOLDER = """
ip link set lo up
echo ready
read -r _
me=$(readlink /proc/self/ns/net)
for round in 1 2 3; do
  for p in /proc/[0-9]*; do
    if [ "$(readlink $p/ns/net 2>/dev/null)" = "$me" ] && [ "${p#/proc/}" != $$ ]; then
      kill -9 "${p#/proc/}" 2>/dev/null
    fi
  done
done
"""


@functools.cache
def missing() -> str | None:
    """Return why namespaces cannot be used here, or None if they can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for tool in ("unshare", "nsenter", "ip", "sysctl"):
        if shutil.which(tool) is None:
            return f"{tool} is not installed"
    if subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True).returncode:
        return "root may not create namespaces here: a container must be privileged"
    return None


def _setns(fd: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(fd, _CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), "setns")


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Move the calling thread to the network namespace of a process, for the block."""
    with open("/proc/thread-self/ns/net") as before, open(f"/proc/{pid}/ns/net") as target:
        _setns(target.fileno())
        try:
            yield
        finally:
            _setns(before.fileno())


class Host:
    """One machine with its own network, mounts and host name. Use as a context manager."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.ip = "127.0.0.1"  # replaced by the LAN's address when connected to it
        self.holder = 0
        self._process: subprocess.Popen[bytes] | None = None
        self._programs: list[subprocess.Popen[Any]] = []
        self._port: tuple[Host, str] | None = None
        # Two programs that change the packet rules at the same time would undo each other's
        # changes.
        self._rules = threading.Lock()

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            [
                *["unshare", "--net", "--uts", "--mount", "--propagation", "private", "sh", "-c"],
                f"hostname {self.name}\n{_HOLDER}",
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert self._process.stdout is not None
        if self._process.stdout.readline() != b"ready\n":
            raise RuntimeError(f"host {self.name}: no namespace")
        self.holder = self._process.pid
        return self

    def __exit__(self, *raised: object) -> None:
        self.close()

    def close(self) -> None:
        """End every process of this host, and remove its mounts and namespaces."""
        if self._process is None:
            return
        self.kill_all()
        for program in self._programs:
            program.wait(10)
            for pipe in (program.stdin, program.stdout, program.stderr):
                if pipe is not None:
                    pipe.close()
        self.kill_all()  # processes that the killed ones started in the meantime
        assert self._process.stdin is not None and self._process.stdout is not None
        # Killed, because a normal end searches all processes, which takes long under load.
        self._process.kill()
        self._process.wait(30)
        self._process.stdin.close()
        self._process.stdout.close()
        self._process = None

    def kill_all(self, marked: str = "") -> None:
        """SIGKILL every process of this host, or those with `marked` in their command line.

        Their descendants are killed too: a container whose parent died first could not be found any
        more.
        """
        for pid in self.processes(marked):
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)

    def processes(self, marked: str) -> list[int]:
        """Return the ids of this host's processes with `marked` in their command line.

        Their descendants are included. The test run is not, nor is the process that keeps the
        host's namespaces alive.
        """
        mine = {os.readlink(f"/proc/{self.holder}/ns/{kind}") for kind in ("net", "mnt")}
        children: dict[int, list[int]] = {}
        found: list[int] = []
        for entry in os.listdir("/proc"):
            if not entry.isdigit():
                continue
            with contextlib.suppress(OSError, IndexError):
                stat = Path(f"/proc/{entry}/stat").read_text()
                children.setdefault(int(stat.rsplit(")", 1)[1].split()[1]), []).append(int(entry))
                here = {os.readlink(f"/proc/{entry}/ns/{kind}") for kind in ("net", "mnt")} & mine
                if here and marked in Path(f"/proc/{entry}/cmdline").read_text():
                    found.append(int(entry))
        for pid in found:
            found.extend(child for child in children.get(pid, ()) if child not in found)
        return [pid for pid in found if pid not in (self.holder, os.getpid())]

    def enter(self, *, cwd: str | os.PathLike[str] | None = None) -> list[str]:
        """Return the command prefix that runs a program on this host, in the directory `cwd`.

        The program replaces the prefix's own process, so the process id stays the same. Without
        `cwd`, it runs in the test's current directory.
        """
        where = os.fspath(cwd) if cwd is not None else os.getcwd()
        return ["nsenter", "-t", str(self.holder), "-n", "-u", "-m", f"--wdns={where}", "--"]

    def run(
        self,
        cmd: Sequence[str],
        *,
        check: bool = True,
        timeout: float = 60,
        env: Mapping[str, str] | None = None,
        stdin: str | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run `cmd` on this host until it ends.

        Returns its output as text, and raises if it fails.
        """
        done = subprocess.run(
            [*self.enter(), *cmd],
            capture_output=True,
            text=True,
            timeout=timeout,
            env=dict(env) if env is not None else None,
            input=stdin if stdin is not None else "",
        )
        if check and done.returncode != 0:
            raise RuntimeError(
                f"{self.name}: {' '.join(cmd)}: exit {done.returncode}\n{done.stdout}{done.stderr}"
            )
        return done

    def popen(self, cmd: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Start `cmd` on this host. It is killed with the host at the latest.

        The process id is that of the program itself.
        """
        cwd = options.pop("cwd", None)
        program = subprocess.Popen([*self.enter(cwd=cwd), *cmd], **options)
        self._programs.append(program)
        return program

    @contextlib.contextmanager
    def inside(self) -> Iterator[None]:
        """Move the calling thread to this host's network: sockets made in the block belong to it.

        Sockets keep their network after the block, so a server or client created in it continues to
        work. Do not await in the block, because other tasks of the thread would use this network
        too.
        """
        with network_of(self.holder):
            yield

    def plugged_into(self, switch: Host, port: str, ip: str) -> None:
        """Store the address of this host and its port at the switch. Called by `Lan`."""
        self._port = (switch, port)
        self.ip = ip

    def add_ip(self, ip: str) -> None:
        """Add an address to the host. `ip` returns it from now on."""
        self.run(["ip", "addr", "add", f"{ip}/24", "dev", "eth0"])
        self.ip = ip

    def drop_ip(self, ip: str) -> None:
        """Remove an address. Connections that use it hang."""
        self.run(["ip", "addr", "del", f"{ip}/24", "dev", "eth0"])

    def change_ip(self, ip: str) -> None:
        """Replace the current address with another one."""
        before = self.ip
        self.add_ip(ip)
        self.drop_ip(before)

    def unplug(self) -> None:
        """Unplug the network cable: packets are lost, connections are not closed."""
        self._set_link("down")

    def plug(self) -> None:
        """Plug the network cable in again."""
        self._set_link("up")

    def deafen(self, ip: str) -> None:
        """Drop every packet from `ip`.

        Packets to it still leave, so the link is cut in one direction.
        """
        with self._rules:
            self.run(["iptables", "-w", "-A", "INPUT", "-s", ip, "-j", "DROP"])

    def listen_again(self, ip: str) -> None:
        """Receive packets from `ip` again: undo one call of `deafen`."""
        with self._rules:
            self.run(["iptables", "-w", "-D", "INPUT", "-s", ip, "-j", "DROP"])

    def _set_link(self, state: str) -> None:
        if self._port is None:
            raise RuntimeError(f"{self.name} is not on a LAN")
        switch, port = self._port
        switch.run(["ip", "link", "set", port, state])


class Lan:
    """A switch and its hosts on a private 10.x.y.0/24 network. Use as a context manager."""

    def __init__(self) -> None:
        self._hosts: dict[str, Host] = {}
        self._spares = 0
        self._stack = contextlib.ExitStack()
        self._switch = Host(f"switch{next(_numbers)}")
        # Networks of different namespaces cannot conflict. The range only avoids the engines'
        # 10.0.x pools.
        self.prefix = f"10.{random.randint(65, 250)}.{random.randint(1, 250)}"

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._switch)
            self._switch.run(["ip", "link", "add", "br0", "type", "bridge"])
            self._switch.run(["ip", "link", "set", "br0", "up"])
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *raised: object) -> None:
        self._stack.close()

    def spare_ip(self) -> str:
        """Return an address of this network that no host has."""
        self._spares += 1
        return f"{self.prefix}.{100 + self._spares}"

    def host(self, name: str) -> Host:
        """Return the host `name`.

        It is created and connected on first use; its interface is eth0.
        """
        if name in self._hosts:
            return self._hosts[name]
        host = self._stack.enter_context(Host(name))
        self._hosts[name] = host
        self._connect(host, len(self._hosts))
        return host

    def reset(self, host: Host) -> None:
        """Give `host` new namespaces, as a reboot does. It keeps its MAC and first IP address."""
        number = list(self._hosts).index(host.name) + 1
        mac = host.run(["ip", "-brief", "link", "show", "eth0"]).stdout.split()[2]
        host.run(["ip", "link", "delete", "eth0"])
        host.close()
        self._connect(host.__enter__(), number, f"address {mac}")

    def _connect(self, host: Host, number: int, options: str = "") -> None:
        port, ip = f"port{number}", f"{self.prefix}.{number + 1}"
        veth = f"ip link add {port} type veth peer name eth0 {options} netns {host.holder}"
        self._switch.run(veth.split())
        self._switch.run(["ip", "link", "set", port, "master", "br0", "up"])
        host.run(["ip", "addr", "add", f"{ip}/24", "dev", "eth0"])
        # When an address is removed, keep those that were added later.
        host.run(["sysctl", "-qw", "net.ipv4.conf.all.promote_secondaries=1"])
        host.run(["ip", "link", "set", "eth0", "up"])
        host.plugged_into(self._switch, port, ip)


def wait_until(what: str, check: Any, timeout: float = 30, pause: float = 0.05) -> Any:
    """Call `check()` until it returns a true value, and return that.

    Raises TimeoutError with the text `what` after `timeout` seconds.
    """
    end = time.monotonic() + timeout
    while True:
        response = check()
        if response:
            return response
        if time.monotonic() > end:
            raise TimeoutError(f"not within {timeout} s: {what}")
        time.sleep(pause)
