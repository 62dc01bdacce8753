"""`make cluster` as root with dockerd, on a host of its own: nodes that run the example."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.lan import Host
from tests.harness.lab.overlay import PROGRAMS
from tests.harness.lab.process import ROOT

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]


def test_the_example_and_the_web_ui_answer(place: Path) -> None:
    require_engine(*PROGRAMS)
    for name in ("swarmd", "swarmctl"):
        (place / name).write_text(f'#!/bin/sh\nexec {sys.executable} -m {name} "$@"\n')
        (place / name).chmod(0o755)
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
