"""The shipped units under a real systemd, which systemd-nspawn boots from this machine's /usr.

The engine runs outside; both see the same /run/swarmd, and the network of a host without a LAN.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, import_busybox, require_engine, wait_until
from tests.harness.lab.lan import Host
from tests.harness.lab.overlay import WEB, import_image
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SWARMD_ID, SERVICE_ID = 997, 996
UNITS = ROOT / "swarmd/daemon"
LOG = "[Service]\nStandardOutput=append:/log\n"
SOCKET = "unix:///run/swarmd/swarmd.sock"
PROGRAM = """#!/bin/sh
export LD_LIBRARY_PATH=/opt/python/lib PYTHONPATH=/opt/source:/opt/packages
exec /opt/python/bin/python{}.{} -m MODULE "$@"
""".format(*sys.version_info)


def write_root(root: Path, docker_gid: int) -> None:
    """Write a root file system that lacks only /usr, with swarmd installed as the guide says."""
    files = {
        "etc/os-release": "ID=debian\n",
        "etc/machine-id": "1" * 32 + "\n",
        "etc/passwd": f"root:x:0:0::/:/bin/sh\nswarmd:x:{SWARMD_ID}:{SWARMD_ID}::/:/bin/false\n",
        "etc/group": f"root:x:0:\nswarmd:x:{SWARMD_ID}:\ndocker:x:{docker_gid}:swarmd\n",
        "etc/systemd/system/swarmd.service": (UNITS / "swarmd.service").read_text(),
        "etc/systemd/system/swarmd.service.d/log.conf": LOG,
        "etc/systemd/system/swarmd-net.service": (UNITS / "swarmd-net.service").read_text(),
        "etc/systemd/system/swarmd-net.service.d/log.conf": LOG,
        "etc/systemd/system/both.target": "[Unit]\nWants=swarmd.service swarmd-net.service\n",
        "programs/swarmd": PROGRAM.replace("MODULE", "swarmd"),
        "programs/swarmd-net": PROGRAM.replace("MODULE", "swarmd.dataplane"),
    }
    files["etc/passwd"] += f"swarmd-net:x:{SERVICE_ID}:{SERVICE_ID}::/:/bin/false\n"
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for program in (root / "programs").iterdir():
        program.chmod(0o755)
    (root / "usr").mkdir()
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")


@contextlib.contextmanager
def own_cgroups() -> Iterator[list[Path]]:
    """Make control groups for the booted systemd, which takes over those that it starts in."""
    tops = [Path("/sys/fs/cgroup", name) for name in ("", "systemd", "unified")]
    groups = [top / f"swarmd-{os.getpid()}" for top in tops if (top / "cgroup.procs").exists()]
    for group in groups:
        group.mkdir()
    try:
        yield groups
    finally:
        for group in groups:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    """Yield an engine on whose host swarmd runs under its unit."""
    require_engine("systemd-nspawn")
    with own_cgroups() as groups, Host("unit") as host:
        host.run(["sh", "-ec", "mount -t tmpfs none /run; mkdir /run/swarmd"])
        with Engine("unit", host=host) as made:
            import_busybox(made)
            root = tmp_path / "root"
            write_root(root, made.socket.stat().st_gid)
            shared = {
                "/usr": "/usr",
                "/etc/alternatives": "/etc/alternatives",
                root / "programs": "/usr/local/bin",
                sys.base_prefix: "/opt/python",
                sysconfig.get_path("purelib"): "/opt/packages",
                ROOT: "/opt/source",
                made.socket: "/run/docker.sock",
            }
            boot = [
                # In a container with cgroup v1, systemd can miss the exit of a unit's last process,
                # and then restarts the unit only after its stop timeout.
                *("env", "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1"),
                *(
                    "systemd-nspawn",
                    "--directory",
                    str(root),
                    f"--network-namespace-path=/proc/{host.holder}/ns/net",
                ),
                *(
                    "--capability=CAP_NET_ADMIN",
                    "--register=no",
                    "--keep-unit",
                    "--link-journal=no",
                    "--console=pipe",
                ),
                *(f"--bind-ro={source}:{target}" for source, target in shared.items()),
                *("--bind=/run/swarmd", "/usr/lib/systemd/systemd", "--unit=both.target"),
            ]
            enter = "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups)
            host.popen(["sh", "-ec", f'{enter}exec "$@"', "-", *boot], stdin=subprocess.DEVNULL)
            try:
                ping = ["docker", "-H", SOCKET, "version"]
                wait_until("swarmd answers", lambda: not host.run(ping, check=False).returncode, 90)
                yield made
            finally:
                print(host.run(["cat", str(root / "log")], check=False).stdout)
                for group in groups:
                    for listing in group.rglob("cgroup.procs"):
                        for pid in listing.read_text().split():
                            with contextlib.suppress(ProcessLookupError):
                                os.kill(int(pid), 9)


def test_secrets_have_their_owners_under_the_unit(engine: Engine) -> None:
    def swarm(*words: str) -> str:
        return engine.host.run(["docker", "-H", SOCKET, *words]).stdout

    def has_secret() -> bool:
        search = ["grep", "-rqs", "--devices=skip", "hush", "/run/swarmd"]
        return not engine.host.run(search, check=False).returncode

    swarm("swarm", "init", "--advertise-addr", "127.0.0.1")
    assert engine.host.run(["stat", "-c", "%u", "/run/swarmd"]).stdout == f"{SWARMD_ID}\n"
    (engine.root / "word").write_text("hush")
    swarm("secret", "create", "word", str(engine.root / "word"))
    cases = {
        "other": ("--user=1000", "uid=1000,mode=0400", "1000 0 400 hush"),
        "group": ("--user=5:1000", "gid=1000,mode=0440", "0 1000 440 hush"),
        "powerless": ("--cap-drop=ALL", "mode=0400", "0 0 400 hush"),
        "same-id": (f"--user={SWARMD_ID}", "mode=0400", "0 0 400 denied"),
    }
    script = (
        "f=/run/secrets/word; echo $(busybox stat -c '%u %g %a' $f) "
        "$(busybox cat $f 2>/dev/null || echo denied); busybox sleep 999"
    )
    for name, (option, secret, _) in cases.items():
        swarm(
            *("service", "create", "-d", "--no-resolve-image", "--stop-grace-period=0s", option),
            *("--name", name, "--secret", f"source=word,{secret}"),
            *("box:latest", "/bin/busybox", "sh", "-c", script),
        )
    for name, (_, _, wanted) in cases.items():
        said = wait_until(name, lambda name=name: swarm("service", "logs", "--raw", name), 60)
        assert said.strip() == wanted

    assert has_secret()
    swarm("node", "update", "--availability", "drain", swarm("node", "ls", "-q").strip())
    wait_until("the secrets are erased", lambda: not has_secret(), 60)


def test_the_mesh_and_the_docker_socket_outlive_restarts_of_the_units(engine: Engine) -> None:
    host = engine.host

    def swarm(*words: str) -> str:
        return host.run(["docker", "-H", SOCKET, *words]).stdout

    def responds() -> bool:
        fetch = ["busybox", "timeout", "2", "busybox", "wget", "-qO-", "http://127.0.0.1:8080"]
        return not host.run(fetch, check=False).returncode

    def service() -> int:
        return host.processes("swarmd.dataplane")[0]

    def systemctl(*words: str) -> None:
        [init] = (pid for pid in host.processes("--unit=both") if _is_init(pid))
        subprocess.run(["nsenter", "-t", str(init), "-m", "-p", "systemctl", *words], check=True)

    import_image(engine)
    swarm("swarm", "init", "--advertise-addr", "127.0.0.1")
    swarm("network", "create", "--driver=overlay", "back")
    mounts = ("/var/run/docker.sock", shutil.which("docker"))
    swarm(
        *("service", "create", "-d", "--no-resolve-image", "--stop-grace-period=0s", "--name=web"),
        *(f"--mount=type=bind,src={path},dst={path}" for path in mounts),
        *("--network=back", "--publish=8080:80", "--cap-drop=ALL", "busybox", "sh", "-c", WEB),
    )
    wait_until("the mesh responds", responds, 25)
    status = Path(f"/proc/{service()}/status").read_text()
    assert f"Uid:\t{SERVICE_ID}\t" in status and "CapBnd:\t0000000000201400" in status
    container = engine.docker("ps", "-q").stdout.strip()

    systemctl("stop", "swarmd", "swarmd-net")
    assert responds(), "the kernel goes on"
    systemctl("start", "swarmd", "swarmd-net")
    assert "web" in engine.docker("exec", container, str(mounts[1]), "service", "ls").stdout
    lookup = ("exec", container, "timeout", "2", "wget", "-qO-", "web")
    os.kill(wait_until("it runs", lambda: host.processes("swarmd.dataplane"))[0], 9)
    wait_until("names are back", lambda: not engine.docker(*lookup, check=False).returncode)
    assert "overlay networks" not in swarm("info", "--format={{.Warnings}}")

    swarm("swarm", "leave", "--force")
    assert "swarmd" not in host.run(["nft", "list", "ruleset"]).stdout
    swarm("swarm", "init", "--advertise-addr", "127.0.0.1")
    again = ("service", "create", "-d", "--no-resolve-image", "--publish=8080:80", "busybox")
    swarm(*again, "sh", "-c", WEB)
    wait_until("the next swarm's mesh responds", responds, 90)


def _is_init(pid: int) -> bool:
    return Path(f"/proc/{pid}/comm").read_text() == "systemd\n"


def test_scheduled_backups_under_the_unit(engine: Engine) -> None:
    def swarm(*words: str) -> str:
        return engine.host.run(["docker", "-H", SOCKET, *words]).stdout

    def inside(script: str) -> str:
        [init] = (pid for pid in engine.host.processes("--unit=both") if _is_init(pid))
        command = ["nsenter", "-t", str(init), "-m", "-p", "sh", "-ec", script]
        return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout

    def configure(line: str, action: str) -> None:
        text = f'backup-schedule = "@daily"\nbackup-passphrase-file = "/etc/phrase"\n{line}'
        inside(f"echo '{text}' >/etc/swarmd.toml; systemctl {action} swarmd")

    def warns(text: str) -> None:
        wait_until(text, lambda: text in swarm("info", "--format", "{{.Warnings}}"), 90)

    def written(folder: str) -> None:
        wait_until(f"a backup in {folder}", lambda: inside(f"ls {folder} || :"), 90)

    swarm("swarm", "init", "--advertise-addr", "127.0.0.1")
    inside(
        "mkdir -p /etc/default; echo SWARMD_CONFIG=/etc/swarmd.toml >/etc/default/swarmd; "
        "(umask 077; echo phrase >/etc/phrase); chown swarmd /etc/phrase; "
        "install -d -o swarmd -m 700 /var/backups/swarmd"
    )
    configure("", "restart")
    written("/var/lib/swarmd/backups")
    configure('backup-dir = "/var/tmp/backups"', "reload")
    warns("systemd deletes /var/tmp/backups")
    configure('backup-dir = "/var/backups/swarmd"', "reload")
    warns("ReadWritePaths=-/var/backups/swarmd")
    inside(
        "printf '[Service]\\nReadWritePaths=-/var/backups/swarmd\\n' "
        ">/etc/systemd/system/swarmd.service.d/backups.conf; "
        "systemctl daemon-reload; systemctl restart swarmd"
    )
    written("/var/backups/swarmd")
