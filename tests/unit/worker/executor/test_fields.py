"""Every field of a task's spec reaches the engine, or fails the task, or is another part's work.

The fields are read from the messages' descriptors: a new one fails here until it is handled.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor

from swarmd import api
from swarmd.cluster.model.templating import ExpandError, expand_container
from swarmd.worker.engine.container import create_request, unsupported
from swarmd.worker.executor import Payloads, TaskFailed
from swarmd.worker.executor.fields import discarded, ineffective
from swarmd.worker.executor.logs import LINE_MAX_BYTES, LogReader
from swarmd.worker.executor.payloads import File, files_of, with_host_owners

NEWEST, OLDEST = (1, 55), (1, 41)
ELSEWHERE = {
    "restart": "the orchestrator",
    "force_update": "the orchestrator",
    "placement": "the scheduler",
    "resources.reservations": "the scheduler",
    "resource_references": "the dispatcher, for runtimes other than containers",
    "networks": "the allocator, which writes Task.networks",
    "log_driver": "the orchestrator, which writes Task.log_driver",
    "attachment": "no container is made for it",
    "container.pull_options": "the pull; see test_worker_engine.py",
    "container.secrets.secret_name": "a name for users; the id counts",
    "container.configs.config_name": "a name for users; the id counts",
    "container.configs.runtime": "a config without a file, which credential_spec.config names",
    "container.privileges.seccomp.profile": "only with the mode CUSTOM; see below",
}
TEXTS = {"container.hosts": "10.0.0.1 a", "container.mounts.tmpfs_options.options": '[["exec"]]'}


def leaves(message: Descriptor, prefix: str = "") -> Iterator[str]:
    for field in message.fields:
        path, inner = prefix + field.name, field.message_type
        if path in ELSEWHERE:
            continue
        if inner and inner.fields and not inner.GetOptions().map_entry:
            yield from leaves(inner, f"{path}.")
        else:
            yield path


def change(message: Any, path: str) -> None:
    """Give the field at `path` another value; in a list, that of the first element."""
    *parents, name = path.split(".")
    for parent in parents:
        message = getattr(message, parent)
        if hasattr(message, "add"):
            message = message[0] if message else message.add()
    field, old = message.DESCRIPTOR.fields_by_name[name], getattr(message, name)
    text = TEXTS.get(path, "7")
    if hasattr(old, "append"):
        old.append(text)
    elif hasattr(old, "items"):
        old["k"] = text
    elif field.message_type:
        old.SetInParent()
    else:
        kinds = {FieldDescriptor.TYPE_STRING: text, FieldDescriptor.TYPE_BYTES: b"7"}
        setattr(message, name, kinds.get(field.type, True if field.type == field.TYPE_BOOL else 1))


def a_task() -> api.Task:
    """Return a task in which every optional part exists, so that only a field's value differs."""
    task = api.Task(id="t")
    task.spec.resources.limits.memory_bytes = 64
    spec = task.spec.container
    spec.image = "box"
    mount = spec.mounts.add()
    parts = (mount.bind_options, mount.volume_options.driver_config, mount.tmpfs_options)
    for part in (*parts, spec.healthcheck, spec.dns_config, spec.init, spec.stop_grace_period):
        part.SetInParent()
    spec.ulimits.add()
    spec.secrets.add(secret_id="x").file.SetInParent()
    spec.configs.add(config_id="x").file.SetInParent()
    return task


def outcome(task: api.Task) -> object:
    """Return why the task is refused, or else all that its engine gets."""
    payloads = Payloads({"x": api.Secret()}, {"x": api.Config()})
    try:
        files = files_of(api.NodeDescription(), task, task.spec.container, payloads)
    except TaskFailed as error:
        return error.message
    refused = unsupported(task) or ineffective(task, NEWEST)
    return refused or (create_request(task, task.spec.container, []), files)


@pytest.mark.parametrize("path", list(leaves(api.TaskSpec.DESCRIPTOR)))
def test_a_field_is_applied_or_refused(path: str) -> None:
    task = a_task()
    before = outcome(task)
    assert not isinstance(before, str)
    change(task.spec, path)
    assert outcome(task) != before


def test_values_arrive_whole() -> None:
    task = a_task()
    spec, resources = task.spec.container, task.spec.resources
    resources.swap_bytes.value, resources.memory_swappiness.value = 0, 0
    spec.hosts.append("10.0.0.1 a b # c")
    spec.privileges.seccomp.mode, spec.privileges.seccomp.profile = "CUSTOM", b"{}"
    for published in (1, 2):
        task.endpoint.ports.add(target_port=80, published_port=published, publish_mode="HOST")
    config = create_request(task, spec, [])["HostConfig"]
    assert (config["MemorySwap"], config["MemorySwappiness"]) == (64, 0)
    assert config["ExtraHosts"] == ["a:10.0.0.1", "b:10.0.0.1"]
    assert config["SecurityOpt"] == ["seccomp={}"]
    assert config["PortBindings"] == {"80/tcp": [{"HostPort": "1"}, {"HostPort": "2"}]}
    resources.swap_bytes.value = -1
    assert create_request(task, spec, [])["HostConfig"]["MemorySwap"] == -1


@pytest.mark.parametrize(
    "path",
    [
        "container.healthcheck.start_interval.seconds",
        "container.mounts.bind_options.readonlyforcerecursive",
        "container.mounts.volume_options.subpath",
        "container.mounts.tmpfs_options.options",
    ],
)
def test_a_field_that_an_older_engine_ignores_is_refused(path: str) -> None:
    task = a_task()
    assert ineffective(task, OLDEST) == ""
    change(task.spec, path)
    assert "needs Docker Engine 2" in ineffective(task, OLDEST)
    assert ineffective(task, NEWEST) == ""


@pytest.mark.parametrize(("published", "refused"), [(80, False), (8080, True)])
def test_the_network_of_the_host_cannot_map_ports(published: int, refused: bool) -> None:
    task = a_task()
    names = task.networks.add().network.spec.annotations
    names.name, names.labels["com.docker.swarm.predefined"] = "host", "true"
    task.endpoint.ports.add(target_port=80, published_port=published, publish_mode="HOST")
    assert bool(ineffective(task, NEWEST)) == refused


def test_a_limit_that_the_kernel_lacks_is_told() -> None:
    made = {"Memory": 64, "MemorySwap": -1, "MemorySwappiness": None}
    assert discarded({"Memory": 64}, made, ["No swap."]) == ""
    assert discarded({"Memory": 64, "MemorySwappiness": 0}, made, ["Discarded."]) == (
        "--memory-swappiness cannot take effect on this node: Discarded."
    )


@pytest.mark.parametrize(
    ("option", "owner"), [("seccomp", (0, 8)), ("userns", (1000, 2008)), ("rootless", (-1, 8))]
)
def test_owners_of_files_are_those_that_the_container_sees(option: str, owner: object) -> None:
    info = {"SecurityOptions": [f"name={option}"], "DockerRootDir": "/var/lib/docker/1000.2000"}
    [file] = with_host_owners([File("/f", b"", 0, 8)], info)
    assert (file.uid, file.gid) == owner


@pytest.mark.parametrize(
    "entries",
    [
        ["{{range 4000000}}{{end}}"],
        ["{{range 1000}}{{range 1000}}{{end}}{{end}}"],
        ["{{range 10000}}{{end}}"] * 100,
        ['{{$a := "aa"}}' + "{{$a = print $a $a}}" * 60],
        [
            '{{$a := printf "%9999s" ""}}{{printf "'
            + "%9999s" * 50_000
            + '"'
            + ' ""' * 50_000
            + "}}"
        ],
        ["{{$a := 1}}" * 20_000],
        ["{{/**/}}" * 300_000],
    ],
    ids=lambda entries: entries[0][:30],
)
def test_the_work_of_all_templates_of_a_spec_is_bounded(entries: list[str]) -> None:
    spec = api.ContainerSpec(env=[f"A={entry}" for entry in entries])
    with pytest.raises(ExpandError, match="too much work"):
        expand_container(api.NodeDescription(), api.Task(), spec)


@pytest.mark.parametrize("terminal", [False, True])
def test_the_pieces_of_a_long_line_are_joined(terminal: bool) -> None:
    def piece(data: bytes, stream: int = 1) -> bytes:
        text = b"2023-11-14T22:10:00.123456789Z a=b " + data
        return text if terminal else struct.pack(">BxxxI", stream, len(text)) + text

    reader, part = LogReader(api.LogContext(), terminal=terminal), b"#" * 16384
    other = b"" if terminal else piece(b"error\n", 2)
    stream = piece(part) + other + piece(part) + piece(b"end\n") + piece(b"last")
    batches = (*reader.feed(stream), *reader.rest())
    lines = [line.data for batch in batches for line in batch.messages if line.stream == 1]
    assert lines == [part * 2 + b"end\n", b"last"]

    reader = LogReader(api.LogContext(), terminal=terminal)
    batches = tuple(batch for _ in range(100) for batch in reader.feed(piece(part)))
    sizes = [len(line.data) for batch in batches for line in batch.messages]
    assert sizes and max(sizes) < 2 * LINE_MAX_BYTES


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("{{$ 1}}", "can't give argument to non-function"),
        ("{{1 | $}}", "can't give argument to non-function"),
        ("{{range $i := 0}}{{else}}{{$i}}{{end}}", "undefined variable"),
        ('{{printf "' + "%10000d" * 1000 + '" ' + "1 " * 1000 + "}}", "result is too large"),
        ("{{range 1000}}" + "\x01" * 2000 + "{{end}}", "templates add more than"),
    ],
    ids=lambda text: text[:20],
)
def test_a_hostile_template_gives_an_error(text: str, error: str) -> None:
    with pytest.raises(ExpandError, match=error):
        expand_container(api.NodeDescription(), api.Task(), api.ContainerSpec(env=[f"A={text}"]))


def test_the_last_file_at_a_path_hides_other_files_and_mounts() -> None:
    spec = api.ContainerSpec(mounts=[api.Mount(target="/etc/a/"), api.Mount(target="/etc")])
    files = [{"Source": "secret", "Target": "/run/../etc/a"}, {"Source": "c", "Target": "/etc/a"}]
    mounts = create_request(api.Task(), spec, files)["HostConfig"]["Mounts"]
    assert [(one["Source"], one["Target"]) for one in mounts] == [("", "/etc"), ("c", "/etc/a")]
