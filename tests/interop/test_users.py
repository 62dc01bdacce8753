"""Users of real daemons, with the stock docker command and a context."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from tests.harness.lab.engines import Lan, require_engine, wait_until
from tests.harness.lab.quorum import init, join
from tests.harness.lab.swarmds import Swarmd
from tests.harness.lab.workstation import TCP, Workstation

pytestmark = [pytest.mark.engine, pytest.mark.timeout(90)]


def test_docker_works_through_a_context_until_the_user_is_revoked(lan: Lan, tmp_path: Path) -> None:
    require_engine()
    with Swarmd("m1", lan=lan, args=TCP) as m1, Swarmd("m2", lan=lan, args=TCP) as m2:
        init(m1)
        join(m2, m1, "manager")
        desk = Workstation(lan, tmp_path)
        printed = m1.ctl("user", "create", "ann", "--role", "admin", "--out", str(tmp_path / "ann"))
        desk.run(*shlex.split(printed.stdout.strip().splitlines()[-1]))
        listed = desk.run("docker", "--context", "ann", "node", "ls", "--format", "{{.Hostname}}")
        assert listed.stdout.split() == ["m1", "m2"]
        assert desk.ctl("--context", "ann", "user", "ls", "-q").stdout == "ann\n"
        assert not desk.reaches_port_2377("ann", m1)

        m1.docker("config", "create", "first-event", "-", stdin="x")
        follow = [*desk.docker_at("ann", m2), "events", "--since", "0", "--format", "{{.Type}}"]
        with desk.popen(*follow) as events:
            try:
                assert events.stdout is not None and events.stdout.readline()
                assert m1.ctl("user", "revoke", "ann").stdout == "ann\n"
                events.wait(10)
            finally:
                events.kill()
        refused = desk.docker("ann", m2, "node", "ls")
        assert refused.stderr == "Error response from daemon: user ann was revoked\n"

        def audited() -> bool:
            lines = m1.ctl("audit", "--user", "ann", "--format", "json").stdout.splitlines()
            return any("revoked" in json.loads(line).values() for line in lines)

        wait_until("the refusal is in the audit log", audited, 20, pause=0.5)
        assert "Traceback" not in m1.log + m2.log
