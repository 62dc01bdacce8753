"""The guide's alert rules and dashboard: promtool accepts them, and a daemon has their metrics."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.process import ROOT
from tests.harness.skips import require_programs

RULES = ROOT / "docs/guide/monitoring/alerts.yml"
RULE_TESTS = ROOT / "tests/fixtures/monitoring/alerts_test.yml"
GUIDE = (ROOT / "docs/guide/monitoring.md").read_text()
DASHBOARD = json.loads((ROOT / "docs/guide/monitoring/dashboard.json").read_text())
QUERIES = [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", ())]
# A metric with its matchers; not a part of a recorded name, nor a pattern such as `process_*`.
SELECTOR = re.compile(r"(?<![\w:])((?:swarmd?|process)_\w+)(?![\w*])(?:\{([^}]*)\})?")
PORT = 9324


def promtool(*words: str | Path) -> None:
    require_programs("promtool")
    done = subprocess.run(["promtool", *words], capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_when_it_should(tmp_path: Path) -> None:
    promtool("check", "rules", "--lint-fatal", shutil.copy(RULES, tmp_path))
    promtool("test", "rules", shutil.copy(RULE_TESTS, tmp_path))
    alerts = set(re.findall(r"- alert: (\w+)", RULES.read_text()))
    assert alerts == set(re.findall(r"- alertname: (\w+)", RULE_TESTS.read_text()))
    assert alerts == set(re.findall(r"`(Swarmd?[A-Z]\w+)`", GUIDE))


def test_the_queries_of_the_dashboard_and_the_guides_configuration_are_valid(
    tmp_path: Path,
) -> None:
    queries = [query.replace("$__rate_interval", "2m") for query in QUERIES]
    rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "queries.json").write_text(json.dumps({"groups": [{"name": "a", "rules": rules}]}))
    promtool("check", "rules", tmp_path / "queries.json")
    shutil.copy(RULES, tmp_path)
    (tmp_path / "prometheus.yml").write_text(re.findall(r"```yaml\n(.*?)```", GUIDE, re.S)[0])
    promtool("check", "config", tmp_path / "prometheus.yml")


def missing(text: str, samples: list[Sample]) -> set[str]:
    """Return the selectors in `text` that have no sample with their labels and exact values."""

    def is_selected(sample: Sample, name: str, matchers: str) -> bool:
        wanted = re.findall(r'(\w+)([=!~]+)"([^"]*)"', matchers)
        return sample.name == name and all(
            label in sample.labels and (operator != "=" or sample.labels[label] == value)
            for label, operator, value in wanted
            if label != "job"  # Prometheus adds it
        )

    return {
        f"{name}{{{matchers}}}"
        for name, matchers in SELECTOR.findall(text)
        if not any(is_selected(sample, name, matchers) for sample in samples)
    }


@pytest.mark.engine
@pytest.mark.timeout(200)
def test_a_daemon_exports_every_metric_of_rules_and_dashboard() -> None:
    require_engine(*PROGRAMS)
    variables = [variable["query"] for variable in DASHBOARD["templating"]["list"]]
    used = "\n".join([RULES.read_text(), *QUERIES, *variables])
    assert len({name for name, _ in SELECTOR.findall(used)}) > 30
    with Lab() as lab:
        node = lab.node("m", args=(f"--metrics-addr=0.0.0.0:{PORT}",))
        node.ctl("user", "create", "ann", "--role", "viewer", "--out", str(node.root / "ann"))
        lab.service("web", "--reserve-memory", "64M")
        lab.service("db", "--mount", "type=volume,source=data,target=/data")
        lab.service("nowhere", "--constraint", "node.hostname==none")
        schedule = ("--mode", "replicated-job", "--label", "swarmd.schedule=@yearly")
        lab.service("dump", *schedule, "--restart-condition", "none", script="exit 3")
        node.ctl("service", "run", "--detach", "dump")
        samples: list[Sample] = []

        def value(name: str, **labels: str) -> float:
            own = (s for s in samples if s.name == name and labels.items() <= s.labels.items())
            return next((sample.value for sample in own), -1)

        def has_failed() -> bool:
            url = f"http://{node.ip}:{PORT}/metrics"
            with lab.lan.host("m").inside(), urllib.request.urlopen(url, timeout=30) as page:
                families = text_string_to_metric_families(page.read().decode())
            samples[:] = [sample for family in families for sample in family.samples]
            return value("swarmd_schedule_last_run_failed") == value("swarmd_network_up") == 1

        wait_until("the job has failed and the network service runs", has_failed, 90, pause=0.3)
        lab.wait_running("web")
        lab.wait_running("db")
        node.ctl("node", "drain", "--detach", "--leave-waiting", "m")

        def waits_for_volume() -> bool:
            return has_failed() and value("swarmd_volume_waiting_tasks", service="db") == 1

        node.ctl("service", "update", "--detach", "--force", "db")
        wait_until("a task waits for the drained node", waits_for_volume, 60, pause=0.3)
    assert missing(used, samples) == set()
    assert missing('swarmd_nothing swarmd_managers{count="none"}', samples) == {
        "swarmd_nothing{}",
        'swarmd_managers{count="none"}',
    }
    assert value("swarmd_node_ready", node="m", role="manager", availability="pause") == 1
    assert value("swarmd_node_memory_bytes", count="reserved") == 64 << 20
    assert value("swarmd_drain_tasks", node="m", state="blocked") == 1
    assert value("swarmd_manager_has_leader") == value("swarmd_network_expected") == 1
    assert value("swarmd_managers", count="quorum") == 1
    assert value("swarmd_local_state", state="active") == 1
    assert value("swarmd_service_info", service="dump", mode="replicated-job") == 1
    failed = value("swarmd_service_last_failure_timestamp_seconds", service="dump")
    start, expiry = (f"swarmd_certificate_{name}_timestamp_seconds" for name in ("start", "expiry"))
    assert value(start, certificate="node") < failed < value(expiry, certificate="node")
    assert value(expiry, certificate="node") < value(expiry, certificate="root")
    assert 0 < value("swarmd_schedule_next_run_timestamp_seconds") - failed <= 366 * 86400
