"""`make cluster` and `make up` as root with dockerd, each on a host of its own."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, require_engine, wait_until
from tests.harness.lab.lan import Host
from tests.harness.lab.overlay import PROGRAMS, WEB, import_image
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]


@pytest.fixture(autouse=True)
def programs(place: Path) -> None:
    require_engine(*PROGRAMS)
    for name in ("swarmd", "swarmctl"):
        (place / name).write_text(f'#!/bin/sh\nexec {sys.executable} -m {name} "$@"\n')
        (place / name).chmod(0o755)


def test_the_example_and_the_web_ui_respond(place: Path) -> None:
    with Host("laptop") as host:

        def script(action: str, clean: str = "") -> str:
            settings = [f"PYTHONPATH={ROOT}", f"RUN={place}/c", f"CLEAN={clean}"]
            command = ["env", *settings, str(ROOT / "scripts/cluster.sh"), str(place), action]
            return host.run(command, timeout=300).stdout

        def greetings(url: str) -> set[str]:
            fetch = ["curl", "--silent", "--max-time", "3", url]
            return {host.run(fetch, check=False).stdout for _ in range(6)}

        host.run(["mount", "-t", "tmpfs", "none", "/run"])
        try:
            for _ in ("new", "from its state"):
                example, ui = re.findall(r"http://\S+", script("up"))
                wait_until(
                    "three tasks greet", lambda url=example: len(greetings(url) - {""}) == 3, 90
                )
                host.run(["curl", "--fail", "--silent", ui])
                assert script("down") == "ended: w1 w2 m1 m2 m3\n"
        finally:
            script("down", clean="1")
        links = json.loads(host.run(["ip", "-j", "link"]).stdout)
        assert not [one for one in links if one["ifname"].startswith("swarmd")]
        assert not host.run(["ip", "netns"]).stdout and not (place / "c").exists()


def test_make_down_clean_leaves_nothing_but_the_cluster(place: Path) -> None:
    with Host("laptop") as host:
        host.run(["mount", "-t", "tmpfs", "none", "/run"])
        with Engine("laptop", host=host) as engine:
            import_image(engine)
            host.run(["ln", "-s", str(engine.socket), "/run/docker.sock"])
            run = place / "run"
            make = ["env", f"PYTHONPATH={ROOT}", "make", "-s", "-o", "setup", f"BIN={place}"]
            make += ["-f", str(ROOT / "Makefile"), f"RUN={run}"]
            host.run([*make, "up"])
            create = ["docker", "-H", f"unix://{run}/swarmd.sock", "service", "create", "-d"]
            create += ["--no-resolve-image", "--stop-grace-period=0s", "--publish=8080:80"]
            host.run([*create, "busybox", "sh", "-c", WEB])
            fetch = ["curl", "--silent", "--max-time", "3", "http://127.0.0.1:8080"]
            wait_until("the task responds", lambda: host.run(fetch, check=False).stdout, 60)
            (run / "cluster").mkdir()
            said = host.run([*make, "down"]).stdout
            host.run([*make, "down", "CLEAN=1"], check=False, timeout=120)
            assert not engine.docker("ps", "-aq").stdout
            assert not host.processes("swarmd.dataplane")
            assert "swarmd" not in host.run(["nft", "list", "ruleset"]).stdout
            assert [one.name for one in run.iterdir()] == ["cluster"]
            assert "CLEAN=1" in said
