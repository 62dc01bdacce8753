"""Builds the files of the hosts, and keeps them in .run/chaos under a digest of their inputs.

There are three steps: Debian 13 with Docker Engine, the package, and a layer in which the package
is installed. Remove the directory to get newer packages from Debian.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from tests.harness.checkout import ROOT, copy_checkout
from tests.harness.history import export_commit
from tests.harness.lab.debianhost import bootstrap
from tests.harness.lab.hub import has_hub, write_hub
from tests.harness.lab.lan import Host
from tests.harness.lab.machines import Machine, download_libraries

CACHE = ROOT / ".run/chaos"
# The hosts reach no mirror, so this has all that the package and its build depend on.
_DEBIAN_PACKAGES = (
    "systemd-sysv,dbus,ca-certificates,curl,openssl,procps,docker.io,docker-cli,docker-compose,"
    "attr,conntrack,iproute2,nftables,rsync,debhelper,python3-venv"
)
_PACKAGE_SOURCES = ("debian", "pyproject.toml", "requirements", "swarmctl", "swarmd")
_BUILD = """
cp -a /mnt/shared/source /tmp/source; cd /tmp/source
PIP_FIND_LINKS=/mnt/shared/srv/wheels DPKG_DEB_COMPRESSOR_TYPE=none make deb
cp dist/swarmd_*.deb /mnt/shared/swarmd.deb
"""
# The units are enabled but do not start, so that the layer has no node's identity.
_INSTALL = """
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
dpkg --install /mnt/shared/swarmd.deb
systemctl stop docker.socket docker containerd
rm -rf /usr/sbin/policy-rc.d /var/lib/containerd /var/log/journal/*
"""


def missing() -> str | None:
    """Return what must be installed first, or None."""
    programs = ["busybox", "losetup", "mke2fs", "mmdebstrap", "openssl"]
    if not has_hub():
        programs += ["docker-registry", "dockerd", "pg_ctlcluster", "traefik"]
    absent = ", ".join(name for name in programs if not shutil.which(name))
    return f"not installed: {absent}. `.ci/run chaos` installs them first" if absent else None


def build_hub() -> None:
    """Write the images that the example pulls from Docker Hub, unless they are there."""
    if not has_hub():
        write_hub()


def build_debian() -> Path:
    """Return the root directory of a Debian 13 with Docker Engine."""
    options = (f"--include={_DEBIAN_PACKAGES}", "--dpkgopt=force-unsafe-io")
    return _cached("debian", _DEBIAN_PACKAGES.encode(), lambda root: bootstrap(root, *options))


def export_source(commit: str | None, folder: Path) -> Path:
    """Write the files of `commit`, or of this checkout, into the new `folder`, and return that."""
    folder.mkdir(parents=True)
    if commit is None:
        copy_checkout(folder)
    elif problem := export_commit(commit, folder):
        raise SystemExit(problem)
    return folder


def build_package(source: Path) -> Path:
    """Return a directory with `swarmd.deb` and with `layer`, the files that installing it adds."""
    debian = build_debian()

    def build(result: Path) -> None:
        with tempfile.TemporaryDirectory(dir=CACHE) as name:
            scratch = Path(name)
            shutil.copytree(source, scratch / "shared/source")
            download_libraries(scratch / "shared", source)
            with Host("builder") as host, Machine(host, scratch, [debian]) as builder:
                builder.run(_BUILD + _INSTALL)
            (scratch / "shared/swarmd.deb").rename(result / "swarmd.deb")
            builder.changes.rename(result / "layer")

    archive = ["tar", "-c", "--sort=name", "--mtime=@0", "--mode=go=", *_PACKAGE_SOURCES]
    inputs = subprocess.check_output(archive, cwd=source)
    return _cached("package", f"{debian.name}{_BUILD}{_INSTALL}".encode() + inputs, build)


def _cached(kind: str, inputs: bytes, build: Callable[[Path], None]) -> Path:
    result = CACHE / f"{kind}-{hashlib.sha256(inputs).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with result.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not result.exists():
            print(f"building {result}", flush=True)
            partial = result.with_suffix(".partial")
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            build(partial)
            partial.rename(result)
    return result
