"""Fresh Debian 13 systems that boot with systemd in namespaces, on a LAN without a route out.

    root = download_debian(scratch)
    with Lan() as lan, Machine(lan.host("h1"), scratch, [root]) as machine:
        machine.run("apt install nftables")

A machine writes into an overlay of its own. It shares this machine's kernel, whose settings it
cannot change apart from those of its network. `debianhost` has a slower system with its own kernel.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import struct
import subprocess
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from tests.harness.lab.debianhost import SUITE, bootstrap
from tests.harness.lab.lan import Host, Lan, wait_until
from tests.harness.lab.overlay import write_image
from tests.harness.lab.process import ROOT

IMAGE = "/srv/busybox.tar"
TIMEOUT_SECONDS = 900

# What apt finds in its cache, since a machine reaches no mirror. None of it is installed.
_DOWNLOADS = (
    "--install-recommends python3-venv iproute2 nftables conntrack docker.io docker-compose",
    "--install-recommends attr e2fsprogs rsync",
    "--no-install-recommends make git debhelper python3-venv lintian",
)
_ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME": "/root",
    "DEBIAN_FRONTEND": "noninteractive",
    "PIP_NO_INDEX": "1",
    "PIP_FIND_LINKS": "/srv/wheels",
}
# Runs as process 1, in the machine's directory. Docker Engine cannot keep its data on an overlay.
# Without barriers a sync still reaches the image, but does not wait for this machine's disk.
_BOOT = """
shared=$PWD/../shared
if [ -e "$PWD.img" ]; then mount -o loop,nobarrier,noinit_itable "$PWD.img" "$PWD"; cd "$PWD"; fi
mount -t overlay -o "lowerdir=$0,upperdir=upper,workdir=work" overlay root
mkdir -p root/var/lib/docker root/mnt/shared
mount --bind docker root/var/lib/docker
mount --bind "$shared" root/mnt/shared
cd root
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . .
umount -l .
cd /
mount --make-rshared /
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-sys_rawio env container=lab /sbin/init
"""
_LOOP_MAJOR = 7
_EXT4_IOC_SHUTDOWN = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH = 2


def download_debian(scratch: Path) -> Path:
    """Return a new root directory with a minimal Debian, and all that its machines may install."""
    root = scratch / "root"
    download = 'chroot "$1" apt-get -qq --yes --download-only install'
    hooks = (f"--customize-hook={download} {packages}" for packages in _DOWNLOADS)
    bootstrap(root, "--include=systemd-sysv,dbus", "--skip=cleanup/apt", *hooks)
    download_libraries(root, ROOT)
    return root


def download_libraries(root: Path, source: Path) -> None:
    """Put the locked Python libraries of the checkout `source` where pip finds them in `root`."""
    lock, wheels = source / "requirements/runtime.txt", root / "srv/wheels"
    download = ("pip", "download", "-q", "-r", str(lock), "-d", str(wheels))
    subprocess.run(["scripts/debian.sh", SUITE, *download], cwd=ROOT, check=True)


class Machine:
    """One booted system on `host`. Use as a context manager.

    `layers` are its files, the uppermost first. All machines of one `scratch` directory see
    `scratch/shared` as /mnt/shared. apt asks no questions, and `IMAGE` is a busybox to import.
    """

    def __init__(self, host: Host, scratch: Path, layers: Sequence[Path]) -> None:
        self.host = host
        self.changes = scratch / host.name / "upper"
        """The files that the machine has written. After its end they can be another's layer."""
        self._layers = layers
        self._init = 0
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        self._write_files()
        self._start()
        return self

    def _start(self) -> None:
        with contextlib.ExitStack() as stack:
            cgroup = _unified_cgroups() / f"swarmd-{os.getpid()}-{self.host.name}"
            cgroup.mkdir()
            stack.callback(_remove_cgroup, cgroup)
            enter = f'echo $$ >{cgroup}/cgroup.procs; exec "$@"'
            unshare = ("unshare", "--mount", "--pid", "--ipc", "--cgroup", "--fork")
            layers = ":".join(map(str, self._layers))
            parent = self.host.popen(
                ["sh", "-ec", enter, "-", *unshare, "sh", "-ec", _BOOT, layers],
                cwd=self.changes.parent,
                env={"PATH": _ENVIRONMENT["PATH"]},
                stdin=subprocess.DEVNULL,
            )
            self._init = wait_until("systemd starts", lambda: _systemd_below(parent.pid), 120)
            booted = "systemctl is-active multi-user.target || true"
            wait_until("systemd has booted", lambda: self.run(booted) == "active\n", 300, 0.5)
            self._stack = stack.pop_all()

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        with self._stack:
            if error:
                print(f"--- journal of {self.host.name}")
                print(self.run("journalctl --no-pager -n 150 -u swarmd -u swarmd-net"))

    def run(self, script: str) -> str:
        """Run a shell script as root in /root, and return its output.

        Raises RuntimeError if the script fails.
        """
        if not (init := self._init):
            raise RuntimeError(f"{self.host.name} is off")
        enter = ("nsenter", "-t", str(init), "--mount", "--uts", "--ipc", "--net", "--pid")
        done = subprocess.run(
            [*enter, "bash", "-ec", f"cd; {script}"],
            env=_ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        if done.returncode:
            raise RuntimeError(f"{script}\nfailed on {self.host.name}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def _write_files(self) -> None:
        for name in ("work", "root", "docker", "../shared"):
            (self.changes.parent / name).mkdir(parents=True, exist_ok=True)
        for name in ("etc/apt/apt.conf.d", "etc/dpkg/dpkg.cfg.d", "srv"):
            (self.changes / name).mkdir(parents=True)
        (self.changes / "etc/hostname").write_text(f"{self.host.name}\n")
        (self.changes / "etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (self.changes / "etc/resolv.conf").write_text("nameserver 192.0.2.53\n")
        (self.changes / "etc/apt/apt.conf.d/yes").write_text('APT::Get::Assume-Yes "true";\n')
        # Without this, dpkg waits for the disk after each file.
        (self.changes / "etc/dpkg/dpkg.cfg.d/fast").write_text("force-unsafe-io\n")
        write_image(self.changes / IMAGE.lstrip("/"))


class DiskMachine(Machine):
    """A machine that writes to an ext4 disk of `megabytes`, and that can be switched off and on.

    Its `changes` are on that disk, and cannot be another machine's layer.
    """

    def __init__(
        self, lan: Lan, name: str, scratch: Path, layers: Sequence[Path], megabytes: int
    ) -> None:
        super().__init__(lan.host(name), scratch, layers)
        self._lan, self._megabytes = lan, megabytes
        self._disk = scratch / f"{name}.img"

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        self.cut_power()

    @property
    def is_on(self) -> bool:
        return bool(self._init)

    def boot(self) -> None:
        """Switch the machine on, unless it is on. Only its disk remains from the last boot."""
        if not self.is_on:
            self._lan.reset(self.host)
            self._start()

    def shut_down(self) -> None:
        """Let systemd stop all units and switch the machine off, unless it is off."""
        if self.is_on:
            os.kill(self._init, signal.SIGRTMIN + 4)
            wait_until("systemd ends", lambda: not Path(f"/proc/{self._init}").exists(), 400, 0.2)
            self.host.unplug()
            self._switch_off()

    def cut_power(self) -> None:
        """End the machine at once. Unsynced writes are lost, and no peer sees a connection end."""
        if not self.is_on:
            return
        with contextlib.ExitStack() as stack:
            stack.callback(self._switch_off)
            self.host.unplug()
            disk = os.open(f"/proc/{self._init}/root/var/lib/docker", os.O_RDONLY)
            stack.callback(os.close, disk)
            if os.major(os.fstat(disk).st_dev) != _LOOP_MAJOR:
                raise RuntimeError(f"{self.host.name} does not run on its own disk")
            fcntl.ioctl(disk, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))

    def _switch_off(self) -> None:
        self._init = 0
        self._stack.close()
        users = ["losetup", "--associated", str(self._disk)]
        wait_until("the disk is unmounted", lambda: not subprocess.check_output(users), 120, 0.2)

    def _write_files(self) -> None:
        super()._write_files()
        options = ("-q", "-t", "ext4", "-m", "0", "-E", "lazy_journal_init", "-d")
        command = ["mke2fs", *options, str(self.changes.parent), str(self._disk)]
        subprocess.run([*command, f"{self._megabytes}M"], check=True, stdout=subprocess.DEVNULL)


def _unified_cgroups() -> Path:
    hybrid = Path("/sys/fs/cgroup/unified")
    return hybrid if hybrid.exists() else hybrid.parent


def _systemd_below(parent: int) -> int:
    """Return the id of the child of `parent` if it has become systemd, or else 0."""
    found = subprocess.run(["pgrep", "-P", str(parent), "-x", "systemd"], capture_output=True)
    return int(found.stdout or 0)


def _remove_cgroup(cgroup: Path) -> None:
    (cgroup / "cgroup.kill").write_text("1")
    events = cgroup / "cgroup.events"
    wait_until("the machine has ended", lambda: "populated 0" in events.read_text(), 120)
    for folder, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(folder)
