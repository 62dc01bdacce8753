"""`swarmctl stack` against a stock manager, and beside `docker stack`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest

from swarmctl import __main__ as program
from swarmctl.client import Client
from tests.harness.lab.compose import FIXTURES, require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import Lab
from tests.harness.lab.rest import Rest

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

VERSION3 = str(FIXTURES / "compose/version3.yaml")
DEPLOY = ("stack", "deploy", "--detach", "--resolve-image", "never", "-c")
KINDS = ("services", "secrets", "configs", "networks")


class Swarm:
    """A stock manager that takes no tasks, and swarmctl in this process."""

    def __init__(self, lab: Lab, capsys: pytest.CaptureFixture[str], folder: Path) -> None:
        self.manager, self._capsys, self._folder = lab.manager, capsys, folder

    def ctl(self, *args: str) -> CompletedProcess[str]:
        self._capsys.readouterr()
        code = program.main(["-H", f"unix://{self.manager.socket}", *args])
        return CompletedProcess(args, code, *self._capsys.readouterr())

    def deploy(self, name: str, model: dict[str, Any], *flags: str) -> CompletedProcess[str]:
        path = self._folder / "compose.yaml"
        path.write_text(json.dumps(model))
        return self.ctl(*DEPLOY, str(path), *flags, name)

    def stored(self, stack: str, kind: str) -> dict[str, Any]:
        with Rest(self.manager.socket, 40) as rest:
            found = {each.get("Spec", each)["Name"]: each for each in rest.call("GET", f"/{kind}")}
        return {name: found[name] for name in sorted(found) if name.startswith(f"{stack}_")}

    def specs(self, stack: str) -> Any:
        """Return the stack's specs, with names for ids."""
        found = {kind: self.stored(stack, kind) for kind in KINDS}
        text = json.dumps({k: [e["Spec"] for e in found[k].values()] for k in KINDS[:3]})
        for name, each in (item for objects in found.values() for item in objects.items()):
            text = text.replace(each.get("ID") or each["Id"], name)
        return json.loads(text)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    require_engine("busybox")
    require_compose()
    with Lab() as made:
        made.stock("m").docker("node", "update", "--availability", "drain", "m")
        yield made


@pytest.fixture
def swarm(lab: Lab, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> Swarm:
    return Swarm(lab, capsys, tmp_path)


def shop(tmp_path: Path, word: str, **web: Any) -> dict[str, Any]:
    (tmp_path / "word").write_text(word)
    uses = {"image": "busybox", "secrets": ["word"], "configs": ["word"]}
    return {
        "services": {"web": uses | web, "db": uses},
        "secrets": {"word": {"file": "word"}},
        "configs": {"word": {"file": "word"}},
    }


def test_either_program_takes_over_the_others_stack(swarm: Swarm) -> None:
    swarm.manager.docker(*DEPLOY, VERSION3, "old")
    theirs = swarm.specs("old")
    assert swarm.ctl(*DEPLOY, VERSION3, "old").stdout == "Stack old is up to date\n"
    for command in (("services", "old"), ("services", "-q", "old"), ("ps", "-q", "old")):
        assert swarm.ctl("stack", *command).stdout == swarm.manager.docker("stack", *command).stdout
    assert swarm.ctl("stack", "ls").stdout == swarm.manager.docker("stack", "ls").stdout
    assert swarm.ctl("stack", "rm", "old").returncode == 0
    assert not any(swarm.stored("old", kind) for kind in KINDS)
    assert swarm.ctl(*DEPLOY, VERSION3, "old").returncode == 0
    assert swarm.specs("old") == theirs
    swarm.manager.docker(*DEPLOY, VERSION3, "old")
    assert swarm.specs("old") == theirs


def test_versions_stay_as_long_as_a_rollback_needs_them(swarm: Swarm, tmp_path: Path) -> None:
    for word, suffixes in (("a", [""]), ("b", ["", ".v2"]), ("c", [".v2", ".v3"])):
        assert swarm.deploy("roll", shop(tmp_path, word)).returncode == 0
        for kind in ("secrets", "configs"):
            assert list(swarm.stored("roll", kind)) == [f"roll_word{end}" for end in suffixes]
    before = swarm.stored("roll", "secrets")
    assert swarm.deploy("roll", shop(tmp_path, "c")).stdout == "Stack roll is up to date\n"
    assert swarm.stored("roll", "secrets") == before
    labels = {"com.docker.stack.namespace": "roll", "swarmd.version-of": "roll_word"}
    assert before["roll_word.v3"]["Spec"]["Labels"] == labels, "nothing that depends on the value"
    assert swarm.ctl("service", "rollback", "--detach", "roll_web").returncode == 0


def test_a_dry_run_shows_fields_and_hides_secrets(swarm: Swarm, tmp_path: Path) -> None:
    swarm.deploy("dry", shop(tmp_path, "apple", environment={"KEY": "apple"}))
    before = swarm.specs("dry")
    model = shop(tmp_path, "pear", environment={"KEY": "pear"}, scale=3)
    del model["services"]["db"]
    assert re.sub(
        r"\n +", " | ", swarm.deploy("dry", model, "--dry-run", "--prune").stdout
    ).splitlines() == [
        "Would remove service dry_db",
        "Would create secret dry_word.v2 | its content differs from dry_word",
        "Would create config dry_word.v2 | its content differs from dry_word",
        "Would update service dry_web | Mode.Replicated.Replicas: 1 -> 3"
        ' | Configs[word].ConfigName: "dry_word" -> "dry_word.v2"'
        " | Env[KEY]: (hidden) -> (hidden)"
        ' | Secrets[word].SecretName: "dry_word" -> "dry_word.v2"',
    ]
    assert swarm.specs("dry") == before


def test_all_errors_are_named_before_anything_is_written(swarm: Swarm, tmp_path: Path) -> None:
    swarm.deploy("first", shop(tmp_path, "a", ports=["7000:80"]))
    model = shop(tmp_path, "a", ports=["7000:80"], networks=["lost"], mem_limit="1m")
    done = swarm.deploy("bad", model | {"networks": {"lost": {"external": True}}})
    assert done.returncode == 1
    for text in ("first_web publishes 7000/tcp", "network lost: is declared as", "at least 4 MiB"):
        assert text in done.stderr
    assert not any(swarm.stored("bad", kind) for kind in KINDS)


def test_a_port_moves_and_a_mode_changes(swarm: Swarm, tmp_path: Path) -> None:
    swarm.deploy("move", shop(tmp_path, "a", ports=["7001:80"]))
    model = shop(tmp_path, "a", deploy={"mode": "global"})
    model["services"]["db"] = {"image": "busybox", "ports": ["7001:80"]}
    assert swarm.deploy("move", model).returncode == 0
    assert swarm.deploy("move", model).stdout == "Stack move is up to date\n"


def test_a_deploy_that_dies_after_any_write_is_completed_by_the_next(
    swarm: Swarm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = Client.call

    def dying(client: Client, method: str, path: str, *args: Any, **more: Any) -> Any:
        response = call(client, method, path, *args, **more)
        if method != "GET":
            raise KeyboardInterrupt
        return response

    for word in "abc":
        swarm.deploy("whole", shop(tmp_path, word))
        with monkeypatch.context() as patch:
            patch.setattr(Client, "call", dying)
            codes = (swarm.deploy("cut", shop(tmp_path, word)).returncode for _ in range(9))
            assert next(codes) == 130
            assert 0 in codes
        whole = json.dumps(swarm.specs("whole")).replace("whole", "cut")
        assert swarm.specs("cut") == json.loads(whole)


def test_it_says_what_a_stock_manager_cannot_do(swarm: Swarm, tmp_path: Path) -> None:
    done = swarm.deploy("less", shop(tmp_path, "a", depends_on=["db"], privileged=True))
    assert done.returncode == 0
    assert "depends_on has no effect while a Docker Engine leads" in done.stderr
    assert "no node allows privileged" in done.stderr
    for refused in (
        swarm.ctl("stack", "deploy", "--atomic", "-c", str(tmp_path / "compose.yaml"), "less"),
        swarm.ctl("stack", "history", "less"),
        swarm.ctl("stack", "rollback", "less"),
    ):
        assert (refused.returncode, "need a swarmd manager" in refused.stderr) == (1, True)


def test_under_a_stock_leader_only_a_node_that_allows_it_gets_the_task() -> None:
    require_engine("busybox")
    with Lab() as own:
        own.start_engines("m", "w")
        own.stock("m")
        worker = own.node("w", args=("--allow-privileges=devices", "--network-service=none"))
        create = ["-H", f"unix://{own.manager.socket}", "service", "create", "--no-resolve-image"]
        reader = ["--name=reader", "--replicas=2", "--device=/dev/zero:/dev/source"]
        assert program.main([*create, "-d", *reader, "busybox", "sleep", "999"]) == 0
        # Without the constraints that swarmctl adds, only the node itself can refuse.
        own.service("sly", "--container-label=swarmd.privileged=true", on="w")
        node_id = worker.docker("info", "-f", "{{.Swarm.NodeID}}").stdout.strip()
        assert {task["NodeID"] for task in own.wait_running("reader", 2)} == {node_id}
        assert own.inside("w", "reader", "head -c 2 /dev/source").stdout == "\0\0"
        wait_until("it is rejected", lambda: "privileged not allowed" in str(own.tasks("sly")))


def test_flags_add_and_remove_dependencies_and_privileges(swarm: Swarm) -> None:
    def state() -> tuple[Any, ...]:
        spec = swarm.stored("flags", "services")["flags_a"]["Spec"]
        task = spec["TaskTemplate"]
        constraints = [text.split(".")[-1] for text in task["Placement"].get("Constraints", [])]
        return spec["Labels"], task["ContainerSpec"].get("Labels", {}), constraints

    flags = ["--device=/dev/a", "--device=/dev/b:r", "--gpus=all", "--constraint=node.id!=x"]
    create = ("service", "create", "-d", "--no-resolve-image", "--name=flags_a")
    assert swarm.ctl(*create, *flags, "--depends-on=b", "busybox").returncode == 0
    assert state()[2] == ["id!=x", "devices==true", "gpus==true"]
    update = ("service", "update", "-d", "flags_a")
    swarm.ctl(*update, "--device-rm=/dev/a", "--gpus=", "--depends-on-add=b:healthy")
    assert state() == (
        {"swarmd.depends-on": "b:healthy"},
        {"swarmd.devices": '["/dev/b:/dev/b:r"]'},
        ["id!=x", "devices==true"],
    )
    swarm.ctl(*update, "--device-rm=/dev/b", "--depends-on-rm=b")
    assert state() == ({}, {}, ["id!=x"])
    assert swarm.ctl(*update, "--pid=container:a").returncode == 125
