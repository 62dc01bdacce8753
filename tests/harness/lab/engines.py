"""Stock Docker Engines for tests: each one is a dockerd on its own host.

    with Lan() as lan, Engine("e1", lan=lan) as one, Engine("e2", lan=lan) as two:
        one.docker("swarm", "init", "--advertise-addr", one.ip)

Call `require_engine()` first, or use it with the marker `engine`. It skips the test with a reason
if root or dockerd is missing, and fails instead when SWARMD_REQUIRE_ENGINE=1.
"""

from __future__ import annotations

import contextlib
import functools
import io
import os
import signal
import subprocess
import tarfile
from collections.abc import Sequence
from pathlib import Path

from tests.harness.lab.lan import Host, Lan, missing, wait_until
from tests.harness.lab.process import DaemonProcess
from tests.harness.skips import gate, require_programs

__all__ = [
    "Engine",
    "Host",
    "Lan",
    "engine_major",
    "gate",
    "import_busybox",
    "require_engine",
    "require_netns",
    "wait_until",
]
BUSYBOX = Path("/usr/bin/busybox")


def require_netns() -> None:
    """If namespaces cannot be created, skip the calling test.

    With SWARMD_REQUIRE_ENGINE=1 the test fails instead.
    """
    gate(missing())


def require_engine(*tools: str) -> None:
    """Skip the calling test if a stock engine or one of `tools` cannot run here.

    With SWARMD_REQUIRE_ENGINE=1 the test fails instead.
    """
    require_netns()
    require_programs("dockerd", "docker", "containerd", "iptables", *tools)
    gate(None if _has_static_busybox() else "the tests' images need the package busybox-static")


@functools.cache
def _has_static_busybox() -> bool:
    linked = subprocess.run(["ldd", BUSYBOX], capture_output=True)
    return BUSYBOX.exists() and b"=>" not in linked.stdout


@functools.cache
def engine_major() -> int:
    """Return the major version of the Docker Engine that tests start, such as 20 or 28."""
    text = subprocess.run(["dockerd", "--version"], capture_output=True, text=True, check=True)
    return int(text.stdout.removeprefix("Docker version ").partition(".")[0])


class Engine(DaemonProcess):
    """One stock engine with its own root directory, socket, containerd, host name and network."""

    host: Host
    socket_name = "docker.sock"

    def __init__(
        self,
        name: str,
        *,
        lan: Lan | None = None,
        host: Host | None = None,
        args: Sequence[str] = ("--bridge=none", "--iptables=false"),
    ) -> None:
        """Prepare an engine on `host`, on host `name` of `lan`, or on a new host without a LAN."""
        given = host or (lan.host(name) if lan is not None else None)
        super().__init__(name, given or Host(name))
        self.host_is_own = given is None
        self._args = tuple(args)

    @property
    def swarm_dir(self) -> Path:
        """The directory of the engine's swarm state."""
        return self.root / "data" / "swarm"

    def command(self) -> Sequence[str]:
        """Return the command line of dockerd."""
        dirs = ["--data-root", f"{self.root}/data", "--exec-root", f"{self.root}/exec"]
        return [
            "dockerd",
            *dirs,
            "-p",
            f"{self.root}/pid",
            "-H",
            f"unix://{self.socket}",
            *self._args,
        ]

    def environment(self) -> dict[str, str]:
        """Return the environment, with a directory for containerd's stack traces."""
        return super().environment() | {"TMPDIR": str(self.root)}

    def kill(self) -> None:
        """Kill dockerd and its containerd (SIGKILL). Their state stays on disk."""
        super().kill()
        # If no process reaps orphans, the dead containerd stays a zombie. The next dockerd would
        # read its pid file, believe that it still runs, and wait for it.
        note = self.root / "exec" / "containerd" / "containerd.pid"
        if note.exists():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(note.read_text()), signal.SIGKILL)
            note.unlink()

    def clean_up(self) -> None:
        """End dockerd and all its children, and unmount its mounts."""
        self.kill()  # a normal stop of a swarm node takes seconds, and its state is deleted anyway
        self.host.kill_all(str(self.root))
        # dockerd's mounts (namespaces, layers) are in the host's mount namespace. If the host
        # continues to exist, they must be removed now, or the directory cannot be deleted.
        if not self.host_is_own:
            self._unmount()

    def _unmount(self) -> None:
        mounts = self.host.run(["cat", "/proc/self/mounts"]).stdout.splitlines()
        ours = [line.split()[1] for line in mounts if line.split()[1].startswith(str(self.root))]
        for path in sorted(ours, reverse=True):
            self.host.run(["umount", "-l", path], check=False)


def import_busybox(engine: Engine) -> None:
    """Create an image `box` from this machine's busybox: the engine cannot download any."""
    image = engine.root / "box.tar"
    with tarfile.open(image, "w") as tar:
        for name in ("bin", "tmp", "etc", "run"):
            folder = tarfile.TarInfo(name)
            folder.type, folder.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(folder)
        program = tarfile.TarInfo("bin/busybox")
        program.size, program.mode = BUSYBOX.stat().st_size, 0o755
        tar.addfile(program, io.BytesIO(BUSYBOX.read_bytes()))
    engine.docker("import", str(image), "box:latest")
