"""A whole Debian 13 host in qemu: its own kernel, systemd, cgroup v2, AppArmor and Docker Engine.

    root = install_debian(scratch)
    with boot(root, scratch) as guest:
        guest.run("systemctl is-active docker")

The guest has no network device. Commands reach it through qemu's guest agent. Its clock counts
instructions, so time limits inside do not depend on the load outside.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TextIO

from tests.harness.lab.engines import gate, require_netns, wait_until
from tests.harness.lab.vm import QEMU

SUITE = "trixie"
PACKAGES = (
    *("linux-image-cloud-amd64", "systemd-sysv", "udev", "dbus", "apparmor", "qemu-guest-agent"),
    *("docker.io", "docker-cli", "iproute2", "nftables", "conntrack", "python3-venv"),
    *("attr", "rsync"),
    *("busybox-static", "curl"),
)
TIMEOUT_SECONDS = 2400  # on a busy machine the boot alone has taken ten minutes


def bootstrap(root: Path, *options: str) -> None:
    """Install a minimal Debian from this machine's mirror. `options` are those of mmdebstrap."""
    require_netns()
    gate(None if shutil.which("mmdebstrap") else "mmdebstrap is not installed")
    sources = subprocess.check_output(["apt-get", "--print-uris", "update"], text=True)
    mirror = re.findall(r"'(\S+/debian)/dists/", sources)[0]
    command = ["mmdebstrap", "--variant=apt", *options, SUITE, str(root), mirror]
    subprocess.run(["unshare", "--mount", *command], check=True)


def install_debian(scratch: Path) -> Path:
    """Install a Debian that qemu can boot into a new directory, and return that."""
    programs = (QEMU, "mke2fs")
    gate(next((f"{name} is not installed" for name in programs if not shutil.which(name)), None))
    root = scratch / "root"
    bootstrap(root, f"--include={','.join(PACKAGES)}")
    (root / "etc/hostname").write_text("guest\n")
    return root


class Guest:
    """A connection to the guest agent of a running machine."""

    def __init__(self, agent: TextIO) -> None:
        self._agent = agent

    def run(self, script: str) -> str:
        """Run a shell script as root, and return its output. Raises RuntimeError if it fails."""
        command = {"path": "/bin/sh", "arg": ["-ec", script], "capture-output": True}
        process = self._call("guest-exec", command)

        def result() -> Any:
            status = self._call("guest-exec-status", process)
            return status["exited"] and status

        status = wait_until(script, result, TIMEOUT_SECONDS, pause=0.5)
        output, errors = (
            base64.b64decode(status.get(key, "")).decode() for key in ("out-data", "err-data")
        )
        if status.get("exitcode") != 0:
            raise RuntimeError(f"{script}\nfailed in the guest:\n{output}{errors}")
        return output

    def _call(self, name: str, arguments: dict[str, Any]) -> Any:
        print(json.dumps({"execute": name, "arguments": arguments}), file=self._agent, flush=True)
        response = json.loads(self._agent.readline())
        if "error" in response:
            raise RuntimeError(f"{name}: {response['error']}")
        return response["return"]


@contextlib.contextmanager
def boot(root: Path, scratch: Path) -> Iterator[Guest]:
    """Boot a copy of `root`, and wait until systemd has started all units. Prints the console."""
    disk, console = scratch / "disk", scratch / "console"
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", root, disk, "4G"], check=True)
    [kernel], [initrd] = root.glob("boot/vmlinuz-*"), root.glob("boot/initrd.img-*")
    ours, theirs = socket.socketpair()
    ours.settimeout(TIMEOUT_SECONDS)
    command = [
        *(QEMU, "-accel", "tcg", "-icount", "shift=0", "-cpu", "max", "-m", "2048"),
        *("-nodefaults", "-display", "none", "-serial", f"file:{console}", "-no-reboot"),
        *("-kernel", str(kernel), "-initrd", str(initrd)),
        *("-append", "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off cryptomgr.notests"),
        *("-drive", f"file={disk},format=raw,if=virtio,cache=unsafe", "-device", "virtio-rng"),
        *("-device", "virtio-serial", "-chardev", f"socket,id=agent,fd={theirs.fileno()}"),
        *("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
    ]
    with theirs:
        qemu = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
    try:
        with ours, ours.makefile("rw") as agent:
            guest = Guest(agent)  # qemu holds the first request back until the agent listens
            guest.run("systemctl is-system-running --wait || { systemctl --failed; exit 1; }")
            yield guest
    finally:
        qemu.kill()
        qemu.wait()
        disk.unlink()
        print(*console.read_text(errors="replace").splitlines()[-60:], sep="\n")
