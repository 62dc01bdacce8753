"""Compose files that `docker stack deploy` cannot run, on two swarmd nodes with real engines."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE, CompletedProcess, Popen

import pytest

from tests.harness.lab.compose import FIXTURES, require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

CASES = {
    "healthy": "depends-on-healthy.yml",
    "profiles": "name-and-profiles.yml",
    "dotenv": "dot-env/compose.yml",
    "shm": "shm-size.yml",
    "inline": "inline-config.yml",
}
ONCE = {"image": "busybox", "restart": "no"}
ENDED = ("complete", "failed", "rejected")


def ctl(lab: Lab, *args: str, env: tuple[str, ...] = ()) -> CompletedProcess[str]:
    command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{lab.manager.socket}", *args]
    return lab.manager.run(["env", "-C", "/", *env, *command], False, 180)


def deploy(lab: Lab, path: Path, *args: str, env: tuple[str, ...] = ()) -> CompletedProcess[str]:
    return ctl(lab, "stack", "deploy", "--resolve-image=never", "-c", str(path), *args, env=env)


def written(folder: Path, **services: object) -> Path:
    (folder / "compose.yaml").write_text(json.dumps({"services": services}))
    return folder / "compose.yaml"


def output(lab: Lab, stack: str) -> str:
    return ctl(lab, "stack", "logs", "--raw", stack, "check").stdout


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Start the swarm and deploy the `CASES`. Only `w` allows privileges."""
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as made:
        made.start_engines("m", "w")
        made.node("m", manager=True)
        made.node("w", args=("--allow-privileges", "devices,pid,security-opt"))
        for name, file in CASES.items():
            done = deploy(made, FIXTURES / "stacks" / file, "-d", name, env=("CASE_WORD=quince",))
            assert done.returncode == 0, done.stderr
        yield made


def test_a_changed_config_just_deploys(lab: Lab, tmp_path: Path) -> None:
    path = Path(shutil.copy(FIXTURES / "stacks/changed-config.yml", tmp_path))
    for edition, flags in (("one", ["--detach"]), ("two", [])):
        (tmp_path / "edition.txt").write_text(edition)
        done = deploy(lab, path, *flags, "changed", env=(f"CASE_EDITION={edition}",))
        assert done.returncode == 0, done.stderr
        lab.wait_running("changed_check")
    assert "changed_check: 1/1 running" in done.stdout
    assert sorted(output(lab, "changed").splitlines()) == ["PASS one", "PASS two"]


def test_a_job_runs_first_and_a_device_is_read_where_it_is_allowed(
    lab: Lab, tmp_path: Path
) -> None:
    script = "head -c 3 /dev/source | od -An -tx1; echo $$$$; grep NoNewPrivs /proc/self/status"
    path = written(
        tmp_path,
        prepare=ONCE | {"command": "touch /made/it", "volumes": ["./new/folder:/made"]},
        check=ONCE
        | {
            "depends_on": {"prepare": {"condition": "service_completed_successfully"}},
            "volumes": ["./new/folder:/made"],
            "devices": ["/dev/zero:/dev/source:r"],
            "pid": "host",
            "security_opt": ["no-new-privileges:true", "seccomp:unconfined"],
            "command": ["sh", "-ec", f"ls /made/it; {script}"],
            "scale": 2,
        },
    )
    done = deploy(lab, path, "device")
    assert done.returncode == 0, done.stderr
    assert "folder is a path of this machine" in done.stderr
    assert ctl(
        lab, "stack", "ps", "device", "-f=name=device_check", "--format={{.Node}}"
    ).stdout.split() == ["w", "w"]
    wait_until("all is printed", lambda: output(lab, "device").count("NoNewPrivs:\t1") == 2)
    lines = output(lab, "device").splitlines()
    assert lines.count(" 00 00 00") == 2
    assert "1" not in lines, "the shell is not the first process"


def test_a_task_says_which_privilege_is_missing(lab: Lab) -> None:
    create = ("service", "create", "-d", "--no-resolve-image", "--name=root", "--privileged")
    assert "no node allows privileged" in ctl(lab, *create, "busybox", "sleep", "999").stderr
    wait_until(
        "the task says why",
        lambda: any(
            "privileged not allowed" in t["Status"].get("Err", "") for t in lab.tasks("root")
        ),
    )
    assert ctl(lab, "service", "update", "-d", "--privileged=false", "root").returncode == 0
    lab.wait_running("root")


def test_an_images_labels_grant_nothing(lab: Lab) -> None:
    engine, label = lab.engines["w"], 'LABEL swarmd.pid=host swarmd.privileged="true"'
    engine.docker("import", "--change", label, str(engine.root / "busybox.tar"), "sly")
    create = ("service", "create", "-d", "--no-resolve-image", "--constraint=node.hostname==w")
    ctl(lab, *create, "--name=sly", "sly", "/bin/sleep", "999")
    lab.wait_running("sly")
    form = "--format={{.HostConfig.Privileged}} {{.HostConfig.PidMode}}"
    assert engine.docker("inspect", form, lab.container("w", "sly")).stdout.split() == ["false"]


def test_a_service_that_does_not_come_up_ends_the_deploy(lab: Lab, tmp_path: Path) -> None:
    after = {"depends_on": {"job": {"condition": "service_completed_successfully"}}}
    path = written(tmp_path, job=ONCE | {"command": "sh -c 'exit 7'"}, check=ONCE | after)
    done = deploy(lab, path, "broken")
    assert done.returncode == 1
    assert "non-zero exit (7)" in done.stderr
    assert "waiting for job to complete" in done.stderr
    assert "the job has failed, and runs again" in deploy(lab, path, "--dry-run", "broken").stdout


def test_a_release_that_is_rolled_back_ends_with_reason_and_log(lab: Lab, tmp_path: Path) -> None:
    update = {"order": "start-first", "failure_action": "rollback"}
    web = {"image": "busybox", "deploy": {"update_config": update}, "stop_grace_period": "1s"}
    good = written(tmp_path, web=web | {"command": "sleep 999"})
    assert deploy(lab, good, "-d", "release").returncode == 0
    lab.wait_running("release_web")
    script = "echo no database; until [ -e /test/fail ]; do sleep 0.2; done; exit 3"
    bad = web | {"command": ["sh", "-c", script], "volumes": [f"{tmp_path}:/test"]}
    path = written(tmp_path, web=bad | {"healthcheck": {"test": "false", "interval": "1m"}})
    command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{lab.manager.socket}", "stack"]
    command += ["deploy", "--resolve-image=never", "--wait-timeout=2m", "-c", str(path), "release"]
    with Popen(command, stdout=PIPE, stderr=PIPE, text=True) as client:
        # The new task fails only after the progress has counted the old one.
        assert any("release_web: 1 running, 0/1 updated" in line for line in client.stdout or ())
        (tmp_path / "fail").touch()
        errors = client.communicate()[1]
    assert client.returncode == 1
    assert re.search(r"rolled back \(1 running\): release_web\.1 on [mw]: .*exit \(3\)", errors)
    assert "Last log lines:\n  no database\n" in errors


@pytest.mark.parametrize("name", CASES)
def test_the_check_of_a_case_passes(lab: Lab, name: str) -> None:
    done = deploy(lab, FIXTURES / "stacks" / CASES[name], name, env=("CASE_WORD=quince",))
    assert f"Stack {name} is up to date" in done.stdout
    wait_until("it has ended", lambda: lab.tasks(f"{name}_check")[0]["Status"]["State"] in ENDED)
    assert output(lab, name) == "PASS\n"


def deploy_with(lab: Lab, program: str, path: Path, stack: str) -> None:
    words = ("stack", "deploy", "--resolve-image=never", "-c", str(path), stack)
    done = lab.manager.docker(*words) if program == "docker" else ctl(lab, *words, "--detach")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(("program", "number"), [("docker", 1), ("swarmctl", 2)])
def test_a_deploy_may_follow_the_removal_at_once(
    lab: Lab, tmp_path: Path, program: str, number: int
) -> None:
    """The old task still has the subnet and the ports, and the new one gets no second attempt."""
    stack, path = f"again{number}", tmp_path / "compose.yaml"
    service = {
        "image": "busybox",
        "command": ["sleep", "999"],
        "stop_grace_period": "5s",
        "ports": [f"810{number}:80", {"mode": "host", "published": 8200 + number, "target": 80}],
        "deploy": {
            "placement": {"constraints": ["node.hostname==m"]},
            "restart_policy": {"condition": "none"},
        },
    }
    network = {"ipam": {"config": [{"subnet": f"10.30.{number}.0/24"}]}}
    model = {"version": "3.8", "services": {"app": service}, "networks": {"default": network}}
    path.write_text(json.dumps(model))
    deploy_with(lab, program, path, stack)
    lab.wait_running(f"{stack}_app")
    lab.manager.docker("stack", "rm", stack)
    deploy_with(lab, program, path, stack)
    lab.wait_running(f"{stack}_app")


@pytest.mark.parametrize("program", ["docker", "swarmctl"])
def test_a_deploy_keeps_the_scale_unless_the_file_states_one(
    lab: Lab, tmp_path: Path, program: str
) -> None:
    path, name = tmp_path / "compose.yaml", f"{program}_app"

    def scale_after_deploy(**settings: int) -> int:
        nowhere = {"placement": {"constraints": ["node.hostname==none"]}}
        service = {"image": "busybox", "deploy": nowhere | settings}
        path.write_text(json.dumps({"version": "3.8", "services": {"app": service}}))
        deploy_with(lab, program, path, program)
        return int(lab.get(f"/services/{name}")["Spec"]["Mode"]["Replicated"]["Replicas"])

    assert scale_after_deploy() == 1
    assert scale_after_deploy(replicas=3) == 3
    assert scale_after_deploy() == 3
    assert scale_after_deploy(replicas=1) == 1
