"""Whatever labels, names and bytes it meets, the worker lives and changes only what it owns."""

from __future__ import annotations

import copy
import tempfile
from pathlib import Path

from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.worker.executor import remove_abandoned
from tests.harness.virtual import run_virtual
from tests.harness.waiting import eventually
from tests.unit.worker.executor.test_worker_engine import S, a_place, a_task

TASK_ID, OTHER_ID = "t" * 25, "o" * 25
# ROOT stands for the test's directory, which has the folder `victim` and the daemon's `records`.
PATHS = ["ROOT/victim", "../victim", "../../..ROOT/victim", "victim", "..", ".", "", "a\0b"]
TEXTS = st.sampled_from([*PATHS, TASK_ID, OTHER_ID, "n1"]) | st.text(max_size=12)
KEYS = [f"com.docker.swarm.{name}" for name in ("task.id", "task.name", "node.id", "task")]
LABELS = st.dictionaries(st.sampled_from(KEYS) | st.text(max_size=5), TEXTS, max_size=5)
WORDS = [
    *(b'"', b"\xff", b"\xe4", b'"\\ud800"', b'"\\xff"', b'"p\xe4ss"', b'"%c"', b"-1", b"99999999"),
    *(b"secret", b"config", b"env", b"printf", b"len", b"index", b"join", b"range", b"end", b"|"),
    *(b".", b".Task.Name", b".Service.Labels", b'"word"', b"$", b"(", b")", b"template"),
]
ACTIONS = st.lists(st.sampled_from(WORDS), max_size=4).map(lambda w: b"{{%s}}" % b" ".join(w))
TEMPLATES = st.lists(ACTIONS | st.binary(max_size=8), max_size=3).map(b"".join)


@st.composite
def tasks(draw: st.DrawFn) -> api.Task:
    task = a_task(labels=draw(LABELS))
    task.id = draw(st.just(TASK_ID) | st.just(TASK_ID) | TEXTS)
    task.service_annotations.name = draw(st.just("web") | TEXTS)
    spec = task.spec.container
    if draw(st.booleans()):
        spec.env.append("A=" + draw(TEMPLATES).decode(errors="replace"))
    spec.secrets.add(secret_id="x", file=api.FileTarget(name="word", mode=0o444))
    owner = draw(st.sampled_from(["0", "7"] * 5 + ["-1", "9" * 20, "x"]))
    mode = draw(st.integers(0, 2**32 - 1))
    spec.configs.add(config_id="y", file=api.FileTarget(name=draw(TEXTS), uid=owner, mode=mode))
    return task


def snapshot(root: Path) -> dict[Path, bytes | None]:
    paths = [path for path in root.rglob("*") if not path.is_relative_to(root / "records")]
    return {path: path.read_bytes() if path.is_file() else None for path in paths}


async def run_and_leave(
    root: Path, task: api.Task, template: bytes, foreign: list[dict[str, str]]
) -> None:
    async with a_place(root) as place:
        for folder in (root / "victim", place.memory / OTHER_ID):
            folder.mkdir()
            (folder / "0").write_text("kept")
        for number, labels in enumerate(foreign):
            values = {key: text.replace("ROOT", str(root)) for key, text in labels.items()}
            id = place.engine.add(f"c{number}.victim", Labels={KEYS[2]: "n1"} | values)
            place.engine.containers[id]["State"] = {"Status": "running"}
        before = snapshot(root), snapshot(place.memory), copy.deepcopy(place.engine.containers)

        task.id = task.id.replace("ROOT", str(root)).replace(OTHER_ID, TASK_ID)
        config = api.Config(id="y", spec=api.ConfigSpec(data=template))
        config.spec.templating.name = "golang"
        secret = api.Secret(id="x", spec=api.SecretSpec(data=b"\xff{{"))
        place.assign(task, api.Assignment(secret=secret), api.Assignment(config=config))
        place.worker.sweep("n1")
        await eventually(lambda: place.assigned.tasks[task.id].status.state >= S.RUNNING)
        error = place.assigned.tasks[task.id].status.err
        assert error.isprintable() and len(error.encode()) <= 1024

        place.remove(task)
        await place.executor.abandon("n1")
        assert await remove_abandoned(place.executor) == ""
        assert (snapshot(root), snapshot(place.memory), place.engine.containers) == before


@settings(deadline=None)
@given(tasks(), TEMPLATES, st.lists(LABELS, max_size=3))
@example(a_task(), b"", [{KEYS[0]: "ROOT/victim"}, {KEYS[0]: "t1"}, {KEYS[0]: OTHER_ID}])
def test_no_input_ends_the_worker_or_changes_what_is_not_its_own(
    task: api.Task, template: bytes, foreign: list[dict[str, str]]
) -> None:
    with tempfile.TemporaryDirectory() as root:
        run_virtual(run_and_leave(Path(root), copy.deepcopy(task), template, foreign))
        assert not list(Path(root).glob("records/*"))
