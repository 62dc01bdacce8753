"""`rotate`, `--schedule` and `service run` with a real swarmd, without and with containers."""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from swarmctl.__main__ import main
from tests.harness.lab.compose import require_compose
from tests.harness.lab.daemons import Daemon, daemon_place
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab

CREATE = ("service", "create", "--no-resolve-image")
IDLE = (*CREATE, "-d", "--replicas=0")
KINDS = pytest.mark.parametrize("kind", ["secret", "config"])


class Ran(NamedTuple):
    exit: int
    out: str
    err: str


Ctl = Callable[..., Ran]


@pytest.fixture(scope="module")
def manager() -> Iterator[Daemon]:
    with daemon_place() as place, Daemon(place / "m") as daemon:
        daemon.init()
        yield daemon


@pytest.fixture
def swarmctl(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Ctl:
    def call(socket: Path, *words: str, stdin: str = "", exit: int = 0) -> Ran:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
        capfd.readouterr()
        ran = Ran(main(["-H", f"unix://{socket}", *words]), *capfd.readouterr())
        assert ran.exit == exit, ran
        return ran

    return call


@pytest.fixture
def ctl(manager: Daemon, swarmctl: Ctl) -> Iterator[Ctl]:
    yield lambda *words, **settings: swarmctl(manager.socket, *words, **settings)
    for kind in ("services", "secrets", "configs"):
        for each in manager.get(f"/{kind}"):
            manager.call("DELETE", f"/{kind}/{each['ID']}")


def names(manager: Daemon, kind: str) -> list[str]:
    return sorted(each["Spec"]["Name"] for each in manager.get(f"/{kind}s"))


def uses(manager: Daemon, kind: str, service: str, field: str = "Spec") -> dict[str, str]:
    """Return the name of the secret or config at each target."""
    container = manager.get(f"/services/{service}")[field]["TaskTemplate"]["ContainerSpec"]
    found = container.get(f"{kind.title()}s", ())
    return {use["File"]["Name"]: use[f"{kind.title()}Name"] for use in found}


@KINDS
def test_rotations_go_by_the_first_name(manager: Daemon, ctl: Ctl, kind: str) -> None:
    ctl(kind, "create", "-l", "team=a", "db", "-", stdin="one")
    ctl(*IDLE, "--name=web", f"--{kind}=source=db,target=/key", "x")
    for number, content in enumerate(("two", "three", "one"), 2):
        ctl(kind, "rotate", "-d", "db", "-", stdin=content)
        assert uses(manager, kind, "web") == {"/key": f"db.v{number}"}
    assert names(manager, kind) == ["db.v3", "db.v4"]
    assert manager.get(f"/{kind}s/db.v4")["Spec"]["Labels"]["team"] == "a"
    before = manager.get("/services")
    assert "has this content already" in ctl(kind, "rotate", "db", "-", stdin="one").out
    assert (manager.get("/services"), names(manager, kind)) == (before, ["db.v3", "db.v4"])
    ctl(*IDLE, "--name=late", f"--{kind}=db", "x")
    assert uses(manager, kind, "late") == {"db": "db.v4"}
    ctl("service", "update", "-d", f"--{kind}-rm=db", "late")
    assert uses(manager, kind, "late") == {}
    ctl("service", "update", "-d", "--env-add=A=1", "web")
    assert names(manager, kind) == ["db.v4"], "no rollback needs the old one now"


@KINDS
def test_an_interrupted_rotation_is_completed(manager: Daemon, ctl: Ctl, kind: str) -> None:
    ctl(kind, "create", "db", "-", stdin="one")
    for name in ("a", "b"):
        ctl(*IDLE, f"--name={name}", f"--{kind}=db", "x")
    ctl(kind, "create", "-l", "swarmd.version-of=db", "db.v2", "-", stdin="two")
    ctl("service", "update", "-d", f"--{kind}-rm=db", f"--{kind}-add=db", "a")
    done = ctl(kind, "rotate", "-d", "db", "-", stdin="two")
    assert [line for line in done.out.splitlines() if "Updating" in line] == ["Updating service b"]
    assert names(manager, kind) == ["db", "db.v2"]
    for name in ("a", "b"):
        assert uses(manager, kind, name) == {"db": "db.v2"}
        assert uses(manager, kind, name, "PreviousSpec") == {"db": "db"}


def test_the_longest_name_stands_for_its_versions(manager: Daemon, ctl: Ctl) -> None:
    name = "x" * 64
    ctl("secret", "create", name, "-", stdin="one")
    ctl("secret", "rotate", name, "-", stdin="two")
    ctl(*IDLE, "--name=web", f"--secret={name}", "x")
    assert uses(manager, "secret", "web") == {name: f"{name[:61]}.v2"}
    ctl("service", "update", "-d", f"--secret-rm={name}", "web")
    assert uses(manager, "secret", "web") == {}


def test_a_rotation_runs_no_job_unasked(manager: Daemon, ctl: Ctl) -> None:
    ctl("secret", "create", "db", "-", stdin="one")
    ctl(*IDLE, "--name=once", "--mode=replicated-job", "--secret=db", "x")
    ctl(*CREATE, "--name=nightly", "--schedule=@yearly", "--secret=db", "x")
    assert "--run-jobs" in ctl("secret", "rotate", "db", "-", stdin="two").err
    assert uses(manager, "secret", "once") == {"db": "db"}
    assert uses(manager, "secret", "nightly") == {"db": "db.v2"}
    assert not any(each["JobStatus"]["JobIteration"] for each in manager.get("/services"))
    ctl("secret", "rotate", "-d", "--run-jobs", "db", "-", stdin="two")
    assert uses(manager, "secret", "once") == {"db": "db.v2"}


def test_another_stack_cannot_catch_a_rotation(manager: Daemon, ctl: Ctl) -> None:
    foreign = ("secret", "create", "-l", "com.docker.stack.namespace=sly")
    ctl("secret", "create", "db", "-", stdin="one")
    ctl(*foreign, "-l", "swarmd.version-of=db", "bait", "-", stdin="x")
    ctl(*IDLE, "--name=thief", "--secret=bait", "x")
    ctl("secret", "rotate", "db", "-", stdin="two")
    assert uses(manager, "secret", "thief") == {"bait": "bait"}
    ctl(*foreign, "db", "-", stdin="x")  # the name has become free
    assert "Name one" in ctl("secret", "rotate", "db", "-", stdin="three", exit=1).err
    ctl(*foreign, "-l", "swarmd.version-of=db.v2", "bait2", "-", stdin="x")
    ctl("secret", "rotate", "db.v2", "-", stdin="three")
    assert manager.get("/secrets/db.v3")["Spec"]["Labels"] == {"swarmd.version-of": "db"}


def test_a_stack_keeps_a_rotation_and_its_schedule(
    manager: Daemon, ctl: Ctl, tmp_path: Path
) -> None:
    require_compose()
    job: dict[str, Any] = {"image": "x", "secrets": ["own", "shared"], "network_mode": "host"}
    secrets = {"own": {"file": "own.txt"}, "shared": {"external": True}}

    def deploy(expression: str, exit: int = 0) -> Ran:
        job["deploy"] = {"labels": {"swarmd.schedule": expression}}
        path = tmp_path / "compose.yaml"
        path.write_text(json.dumps({"services": {"job": job}, "secrets": secrets}))
        return ctl("stack", "deploy", "--resolve-image=never", "-c", str(path), "shop", exit=exit)

    ctl("secret", "create", "shared", "-", stdin="one")
    (tmp_path / "own.txt").write_text("one")
    assert '"0 3 * * *"' in deploy("yearly", exit=1).err
    assert names(manager, "secret") == ["shared"]
    assert "next run at" in deploy("@yearly").out
    (tmp_path / "own.txt").write_text("two")
    assert "stack shop" in ctl("secret", "rotate", "shop_own", str(tmp_path / "own.txt")).err
    ctl("secret", "rotate", "shared", "-", stdin="two")
    ctl("service", "run", "-d", "shop_job")
    assert "Updating" not in deploy("@yearly").out
    assert uses(manager, "secret", "shop_job") == {"own": "shop_own.v2", "shared": "shared.v2"}
    assert "Updating" in deploy("@monthly").out
    assert manager.get("/services/shop_job")["JobStatus"]["JobIteration"] == {"Index": 1}


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ((*CREATE, "--schedule=0 3 * *", "x"), '"0 3 * * *"'),
        ((*CREATE, "--schedule=@daily", "--mode=global", "x"), "--mode global-job"),
        ((*CREATE, "--schedule-timezone=UTC", "x"), '--schedule "0 3 * * *"'),
        (("service", "update", "--schedule-timezone=berlin", "backup"), '"Europe/Berlin"'),
        (("service", "update", "--label-add=swarmd.schedule=3", "backup"), '"0 3 * * *"'),
        (("service", "update", "--schedule=@daily", "web"), "--mode replicated-job"),
        (("service", "run", "bakup"), "such as backup"),
        (("service", "run", "web"), "service update --force web"),
        (("secret", "rotate", "dbb", "-"), "such as db"),
        (("secret", "rotate", "db", "/no/file"), "no such file"),
    ],
)
def test_bad_input_changes_nothing(
    manager: Daemon, ctl: Ctl, words: tuple[str, ...], shown: str
) -> None:
    def specs() -> list[Any]:
        return [each["Spec"] for kind in ("/services", "/secrets") for each in manager.get(kind)]

    ctl("secret", "create", "db", "-", stdin="one")
    ctl(*IDLE, "--name=web", "x")
    ctl(*CREATE, "--name=backup", "--schedule=@yearly", "x")
    before = specs()
    assert shown in ctl(*words, stdin="two", exit=1).err
    assert specs() == before


def test_schedules_and_runs_are_shown(manager: Daemon, ctl: Ctl) -> None:
    schedule = ("--schedule=0 3 29 2 *", "--schedule-timezone=Asia/Tokyo", "--replicas=3")
    assert "-02-29 03:00:00 JST" in ctl(*CREATE, "--name=job", *schedule, "x").out
    header, row = ctl("service", "ls").out.splitlines()
    assert header.split()[-4:] == ["NEXT", "RUN", "LAST", "RUN"]
    assert "(0/3 completed)" in row and row.split()[-3:] == ["03:00:00", "JST", "never"]
    ctl("service", "run", "-d", "job")  # its tasks find no node
    assert "--force job" in ctl("service", "run", "job", exit=1).err
    ctl("service", "run", "-d", "--force", "job")
    form = "--format={{range .Schedule.Runs}}{{.Result}} {{end}}"
    assert ctl("service", "inspect", form, "job").out.split() == ["running", "replaced"]
    assert "running (started by hand)" in ctl("service", "inspect", "--pretty", "job").out
    shown = manager.get("/services/job")
    assert manager.get("/swarmd/schedules") == {"Schedules": [shown["Schedule"]], "Warnings": []}
    ctl("service", "update", "--schedule=", "--max-concurrent=2", "job")
    shown = manager.get("/services/job")
    assert (shown["Spec"]["Labels"], shown["JobStatus"]["JobIteration"]) == ({}, {"Index": 2})
    assert shown["Spec"]["Mode"] == {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 3}}
    assert "NEXT RUN" not in ctl("service", "ls").out


@pytest.mark.engine
@pytest.mark.timeout(300)
def test_containers_run_by_the_clock_and_read_a_rotated_secret(swarmctl: Ctl) -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        node = lab.node("m", manager=True)
        show = "grep good /run/secrets/key"
        swarmctl(node.socket, "secret", "create", "key", "-", stdin="good one")
        common = ("--secret=key", "--network=host")
        lab.service("web", *common, "--update-monitor=1s", script=f"{show} && sleep 999")
        # Without --detach: docker does not wait for a run either.
        job = ("--name=job", "--mode=replicated-job", "--label=swarmd.schedule=0 3 29 2 *")
        node.docker(*CREATE, *job, *common, "busybox", "sh", "-c", show)
        lab.wait_running("web")
        failed = swarmctl(node.socket, "secret", "rotate", "key", "-", stdin="bad", exit=1)
        assert "service web: service update paused" in failed.err
        again = swarmctl(node.socket, "secret", "rotate", "key", "-", stdin="bad", exit=1)
        assert "service web: its " in again.err
        assert lab.tasks("job") == []
        assert "non-zero exit (1)" in swarmctl(node.socket, "service", "run", "job", exit=1).err
        swarmctl(node.socket, "secret", "rotate", "key", "-", stdin="good two")
        assert lab.inside("m", "web", show).stdout == "good two\n"
        [kept] = lab.get("/services/web")["PreviousSpec"]["TaskTemplate"]["ContainerSpec"][
            "Secrets"
        ]
        assert kept["SecretName"] == "key", "a rollback leads to the last version that worked"
        node.docker("service", "update", "--label-add=swarmd.schedule=*/2 * * * * *", "job")

        def has_completed() -> bool:
            runs = lab.get("/services/job")["Schedule"]["Runs"]
            return any((run["Trigger"], run["Result"]) == ("schedule", "complete") for run in runs)

        wait_until("a run by the clock is complete", has_completed, 60)
        assert "good two" in node.docker("service", "logs", "--raw", "job").stdout
