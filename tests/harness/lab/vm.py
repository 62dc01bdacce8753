"""Run tests under Debian's kernel in qemu, for what this machine's kernel may lack: IPVS and ESP.

The guest sees this machine's files through a writable overlay that ends with it, and has no network
device. Its clock counts instructions, so time limits inside do not depend on the load outside.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from tests.harness.lab.engines import BUSYBOX, gate

QEMU = "qemu-system-x86_64"
# Names a directory into which the kernel is unpacked once, instead of in every run.
KERNEL_VARIABLE = "SWARMD_TEST_KERNEL"

_ROOT = Path(__file__).resolve().parents[3]
_BOOT_MODULES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")
_INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
for module in /modules/*; do insmod $module; done
mkdir /host /scratch /new
mount -t 9p -o trans=virtio,ro,cache=loose,msize=512000 host /host
mount -t tmpfs none /scratch
mkdir /scratch/upper /scratch/work
mount -t overlay -o lowerdir=/host,upperdir=/scratch/upper,workdir=/scratch/work none /new
cp /command /new/command
exec switch_root /new /bin/sh /command
"""
_COMMAND = """
export PATH=/run/tools:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev
mount -t cgroup2 none /sys/fs/cgroup; mount -t tmpfs none /run
mkdir -p /run/tools /run/tmp /dev/shm /dev/pts; mount -t devpts none /dev/pts
printf '#!/bin/sh\\nexec %s/sbin/modprobe -d %s "$@"\\n' {kernel} {kernel} >/run/tools/modprobe
chmod +x /run/tools/modprobe; echo /run/tools/modprobe >/proc/sys/kernel/modprobe
modprobe -a esp4 seqiv gcm ip_vs_rr
# A stock engine's balancers forward only if their namespaces inherit that from its host. By default
# they inherit from the first namespace, which in a lab is not the engine's.
echo 3 >/proc/sys/net/core/devconf_inherit_init_net
ip link set lo up
cd {root}
echo "guest booted: $(uname -r)"
TMPDIR=/run/tmp SWARMD_REQUIRE_ENGINE=1 {command}
echo "guest exit status $?"
{busybox} poweroff -f
"""


def debian_kernel(scratch: Path) -> Path:
    """Return a directory that holds Debian's kernel and kmod, unpacked. Nothing is installed."""
    gate(next((f"{p} is not installed" for p in (QEMU, "apt-get") if not shutil.which(p)), None))
    root = Path(os.environ.get(KERNEL_VARIABLE) or scratch / "kernel")
    if not list(root.glob("boot/vmlinuz-*")):
        depends = _output("apt-cache", "depends", "linux-image-amd64")
        image = re.findall(r"Depends: (linux-image-\S+)", depends)[0]
        subprocess.run(["apt-get", "download", "-qq", image, "kmod"], cwd=scratch, check=True)
        for package in scratch.glob("*.deb"):
            _output("dpkg", "-x", package, root)
    if not list(root.glob("lib/modules/*/modules.dep")):
        for name in ("depmod", "modprobe"):  # the package's links are absolute
            (root / "sbin" / name).unlink()
            (root / "sbin" / name).symlink_to("../bin/kmod")
        _output(root / "sbin/depmod", "-b", root, _version(root))
    return root


def run_pytest(kernel: Path, scratch: Path, *arguments: str) -> None:
    """Run pytest in the guest, whose console goes to the test's output. Fails if that fails."""
    pytest = [sys.executable, "-m", "pytest", "-v", "--color=no", "--tb=short", "--timeout=900"]
    script = _COMMAND.format(
        kernel=shlex.quote(str(kernel)),
        root=shlex.quote(str(_ROOT)),
        command=shlex.join([*pytest, *arguments]),
        busybox=BUSYBOX,
    )
    command = [
        *(QEMU, "-accel", "tcg", "-icount", "shift=0", "-cpu", "max", "-m", "3072"),
        *("-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"),
        *("-kernel", f"{kernel}/boot/vmlinuz-{_version(kernel)}"),
        *("-initrd", str(_initrd(kernel, scratch, script))),
        *("-append", "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests"),
        *("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
    ]
    console = []
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, errors="replace"
    ) as guest:
        assert guest.stdout is not None
        try:
            for line in guest.stdout:
                print(line, end="", flush=True)
                console.append(line.strip())
        finally:
            guest.kill()
    assert "guest exit status 0" in console


def _initrd(kernel: Path, scratch: Path, script: str) -> Path:
    tree = scratch / "initrd"
    for name in ("bin", "modules"):
        (tree / name).mkdir(parents=True)
    shutil.copy(BUSYBOX, tree / "bin/busybox")
    modprobe = (kernel / "sbin/modprobe", "-d", kernel, "-S", _version(kernel))
    needed = _output(*modprobe, "--show-depends", "--all", *_BOOT_MODULES)
    for number, path in enumerate(dict.fromkeys(re.findall(r"insmod (\S+)", needed))):
        shutil.copy(path, tree / f"modules/{number:02}.ko")
    (tree / "command").write_text(script)
    (tree / "init").write_text(_INIT)
    (tree / "init").chmod(0o755)
    names = "".join(f"{path.relative_to(tree)}\n" for path in sorted(tree.rglob("*")))
    archive = scratch / "initrd.cpio"
    with archive.open("wb") as file:
        cpio = [str(BUSYBOX), "cpio", "-o", "-H", "newc"]
        subprocess.run(cpio, input=names.encode(), cwd=tree, stdout=file, check=True)
    return archive


def _version(kernel: Path) -> str:
    return next(kernel.glob("boot/vmlinuz-*")).name.removeprefix("vmlinuz-")


def _output(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
