"""The Dockerfile: Swarm v1's four commands as `docker run swarm ...`, as its manual gives them."""

from __future__ import annotations

import importlib.metadata
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.ca.tlsfiles import Authority
from tests.harness.checkout import ROOT
from tests.harness.lab.engines import BUSYBOX, Engine, Lan, import_busybox, wait_until
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


def python_files() -> list[Path]:
    """Return this Python without its packages, with the shared libraries that it needs."""
    stdlib = Path(sysconfig.get_path("stdlib"))
    unwanted = {"site-packages", "dist-packages", "test", "__pycache__"}
    files = [Path(sys.executable).resolve()]
    files += [
        path
        for path in stdlib.rglob("*")
        if path.is_file() and path.suffix != ".a" and unwanted.isdisjoint(path.parts)
    ]
    binaries = [files[0], *(path for path in files + package_files() if path.suffix == ".so")]
    linked = subprocess.run(["ldd", *binaries], capture_output=True, text=True).stdout
    return files + [Path(name) for name in set(re.findall(r"(/\S+) \(0x", linked))]


def package_files() -> list[Path]:
    """Return the files of pip and of the locked libraries: the build cannot download them."""
    names = re.findall(r"^([\w.-]+)==", (ROOT / "requirements/runtime.txt").read_text(), re.M)
    installed = [
        next(iter(importlib.metadata.distributions(name=n)), None) for n in [*names, "pip"]
    ]
    found = [one for one in installed if one is not None]  # the lock has some for other systems
    paths = [Path(str(one.locate_file(file))) for one in found for file in one.files or ()]
    return [path for path in paths if ".." not in path.parts and path.exists()]


def import_base(engine: Engine) -> None:
    """Create the image `base`: a shell, and a virtual environment as its `python3`."""
    image = engine.root / "base.tar"
    with tarfile.open(image, "w", dereference=True) as tar:
        paths = [*python_files(), *package_files(), Path(sys.prefix, "pyvenv.cfg")]
        for path in set(map(os.path.normpath, paths)):
            tar.add(path)
        tar.add(BUSYBOX, "bin/sh")
        links = {f"bin/{name}": "sh" for name in ("rm", "mkdir", "printf")}
        links[f"{sys.prefix}/bin/python3".lstrip("/")] = str(Path(sys.executable).resolve())
        for name, target in links.items():
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.SYMTYPE, target
            tar.addfile(link)
    engine.docker(
        "import", "-c", f"ENV PATH={sys.prefix}/bin:/bin", str(image), "base", timeout=200
    )


def test_the_commands_of_the_manual(lan: Lan, tmp_path: Path) -> None:
    with ExitStack() as stack:
        host = lan.host("node")
        authority = Authority(tmp_path / "ca")
        files = authority.issue("hub", lan.host("hub").ip)
        hub = f"{lan.host('hub').ip}:8946"
        serve = ("--discovery-listen", hub, "--discovery-tlscert", str(files.cert))
        serve_tls = ("--engine", "none", *serve, "--discovery-tlskey", str(files.key))
        stack.enter_context(Swarmd("hub", lan=lan, args=serve_tls))
        engine = stack.enter_context(
            Engine("node", host=host, args=("-H", f"tcp://{host.ip}:2375"))
        )
        import_base(engine)
        import_busybox(engine)
        arguments = {
            "BASE": "base",
            "DISCOVERY_URL": f"https://{hub}/v1",
            "DISCOVERY_CA": authority.ca.read_text(),
        }
        options = [f"--build-arg={name}={value}" for name, value in arguments.items()]
        build = ["docker", "-H", f"unix://{engine.socket}", "build", "-t", "swarm", *options]
        engine.run(["env", "DOCKER_BUILDKIT=0", *build, str(ROOT)], True, 300)

        token = "token://" + engine.docker("run", "--rm", "swarm", "create").stdout.strip()
        engine.docker("run", "-d", "-p", "3375:2375", "swarm", "manage", token)

        def manager(*words: str) -> str:
            return engine.run(["docker", "-H", f"tcp://{host.ip}:3375", *words], False, 60).stdout

        wait_until("the manager answers", lambda: "Nodes: 0" in manager("info"), 60)
        engine.docker("run", "-d", "swarm", "join", f"--addr={host.ip}:2375", token)
        wait_until("the manager has noticed", lambda: "Status: Healthy" in manager("info"), 30)
        assert engine.docker("run", "--rm", "swarm", "list", token).stdout == f"{host.ip}:2375\n"
        assert manager("run", "--rm", "box", "/bin/busybox", "echo", "hello") == "hello\n"
