"""`swarmctl task exec` and `stats` with real containers, through a manager that does not lead.

The leader m and the follower f have no engine. w runs swarmd beside one, s is a stock worker.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import NotFound, PermissionDenied
from swarmd.transport.rpc.client import GrpcClient, dial
from swarmd.transport.rpc.tls import Credentials
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

IDLE = "exec sleep 9999"
PIPES: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)


def add_managers(lab: Lab, *args: str) -> None:
    for name in "mf":
        daemon = Swarmd(name, lan=lab.lan, args=("--engine", "none", *args))
        lab.enter_swarm(lab.enter_context(daemon), manager=True)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS, "tmux")
    with Lab() as made:
        made.start_engines("w", "s")
        add_managers(made)
        made.node("w")
        made.stock("s")
        made.service("web", on="w", script=IDLE)
        made.service("old", on="s", script=IDLE)
        made.wait_running("web"), made.wait_running("old")
        yield made


def swarmctl(lab: Lab, *words: str, via: str = "f") -> list[str]:
    return [sys.executable, "-m", "swarmctl", "-H", f"unix://{lab.nodes[via].socket}", *words]


def run(lab: Lab, *words: str, via: str = "f", stdin: bytes = b"") -> tuple[int, str, str]:
    command, env = swarmctl(lab, *words, via=via), lab.manager.environment() | {"FROM_HERE": "2"}
    done = subprocess.run(command, input=stdin, capture_output=True, env=env, timeout=60)
    return done.returncode, done.stdout.decode(), done.stderr.decode()


@contextmanager
def started(lab: Lab, *words: str, **streams: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Run `task exec`, with the signals that the test run may have been told to ignore."""
    command = ["env", "--default-signal", *swarmctl(lab, "task", "exec", *words)]
    with subprocess.Popen(command, env=lab.manager.environment(), **PIPES | streams) as process:
        try:
            yield process
        finally:
            process.kill()


def runs(lab: Lab, text: str) -> bool:
    return text in lab.inside("w", "web", "ps -o args").stdout


@pytest.mark.parametrize("via", ["m", "f"])
def test_streams_options_and_exit_code(lab: Lab, via: str) -> None:
    options = ("-i", "-u", "7:8", "-w", "/tmp", "-e", "A=1", "-e", "FROM_HERE", "-e", "UNSET")
    script = 'cat; echo $(id -u):$(id -g) $PWD $A $FROM_HERE "${UNSET-no}"; echo oops >&2; exit 42'
    got = run(lab, "task", "exec", *options, "web.1", "sh", "-c", script, via=via, stdin=b"in\n")
    assert got == (42, "in\n7:8 /tmp 1 2 no\n", "oops\n")


def test_a_task_is_found_by_service_id_and_full_name(lab: Lab) -> None:
    [task] = lab.wait_running("web")
    for reference in ("web", task["ID"][:8], f"web.1.{task['ID']}"):
        assert run(lab, "task", "exec", reference, "cat", stdin=b"unread") == (0, "", "")


def test_what_cannot_run_is_explained(lab: Lab) -> None:
    for words, text in {
        ("nothing", "sh"): "no such service or task: nothing",
        ("web.2", "sh"): "no task web.2 is running",
        ("-it", "web", "sh"): "the input device is not a TTY",
        ("web", "no-such-program"): "no-such-program",
        ("-u", "nobody-here", "web", "id"): "nobody-here",
    }.items():
        status, out, err = run(lab, "task", "exec", *words)
        assert status and text in out + err, (words, status, out, err)


def test_100_mb_go_through_stdin_and_stdout(lab: Lab, tmp_path: Path) -> None:
    source = tmp_path / "random"
    source.write_bytes(os.urandom(100_000_000))
    with source.open("rb") as stdin, started(lab, "-i", "web", "cat", stdin=stdin) as process:
        got = hashlib.file_digest(process.stdout, "sha256").digest()
        assert process.wait(60) == 0
    assert got == hashlib.sha256(source.read_bytes()).digest()
    source.unlink()


def test_a_command_that_leaves_its_input_unread_loses_no_output(lab: Lab) -> None:
    with (
        open("/dev/zero", "rb") as zeros,
        started(lab, "-i", "web", "head", "-c", "3000000", stdin=zeros) as process,
    ):
        assert (len(process.stdout.read()), process.wait(60)) == (3_000_000, 0)


def test_signals_pass_input_that_the_command_does_not_read(lab: Lab) -> None:
    # It writes nothing as it exits: with input unread, Podman may drop that.
    traps = "trap 'echo usr1' USR1; trap 'echo int' INT; trap 'exit 3' USR2"
    script = f"{traps}; echo up; while :; do sleep 0.1; done"
    with (
        open("/dev/zero", "rb") as zeros,
        started(lab, "-i", "web", "sh", "-c", script, stdin=zeros) as process,
    ):
        assert process.stdout.readline() == b"up\n"
        process.send_signal(signal.SIGUSR1)
        assert process.stdout.readline() == b"usr1\n"
        process.send_signal(signal.SIGINT)
        assert process.stdout.readline() == b"int\n"
        process.send_signal(signal.SIGUSR2)
        assert (process.stdout.read(), process.wait(60)) == (b"", 3)


@pytest.mark.parametrize(
    ("options", "script"),
    [
        (("-u", "7"), "sleep 1234 & echo up; wait"),
        (("-t",), "echo up; exec sleep 1234"),
    ],
    ids=["children", "terminal"],
)
def test_a_client_that_vanishes_leaves_nothing(
    lab: Lab, options: tuple[str, ...], script: str
) -> None:
    with started(lab, *options, "web", "sh", "-c", script) as process:
        assert process.stdout.readline().strip() == b"up"
        assert runs(lab, "sleep 1234")
    wait_until("the command is gone", lambda: not runs(lab, "sleep 1234"))
    assert runs(lab, "sleep 9999")


def test_input_that_was_cut_off_is_not_taken_for_complete(lab: Lab) -> None:
    with started(lab, "-i", "web", "sh", "-c", "echo up; cat && : >/tmp/complete") as process:
        assert process.stdout.readline() == b"up\n"
        process.kill()
        process.wait()
    wait_until("the command is gone", lambda: not runs(lab, "/tmp/complete"))
    assert lab.inside("w", "web", "ls /tmp/complete").returncode


def test_a_terminal_in_tmux(lab: Lab) -> None:
    def tmux(*words: str) -> str:
        command = ["tmux", "-f", "/dev/null", "-S", str(lab.manager.root / "tmux"), *words]
        env = lab.manager.environment()
        return subprocess.run(command, capture_output=True, text=True, check=True, env=env).stdout

    def shows(text: str, *keys: str) -> None:
        if keys:
            tmux("send-keys", *keys)
        try:
            wait_until(f"{text} is shown", lambda: text in tmux("capture-pane", "-p"))
        except TimeoutError as error:
            error.add_note(tmux("capture-pane", "-p"))
            raise

    shell = shlex.join(swarmctl(lab, "task", "exec", "-it", "-e", "PS1=prompt> ", "web", "sh"))
    outer = f'a=$(stty -g); {shell}; s=$?; [ "$a" = "$(stty -g)" ] && echo "restored $s"; cat'
    tmux("new-session", "-d", "-x", "91", "-y", "33", outer)
    try:
        shows("prompt>")
        shows("33 91", "stty size", "Enter")
        shows("2 up", "echo $((1+1)) up; until stty size | grep '^40'; do sleep .1; done", "Enter")
        tmux("resize-window", "-x", "120", "-y", "40")
        shows("40 120")
        shows("3 up", "sh -c 'echo $((1+2)) up; exec sleep 1234'", "Enter")
        tmux("send-keys", "C-c")
        wait_until("Ctrl-C has ended it", lambda: not runs(lab, "sleep 1234"))
        shows("4 up", "stty raw; echo $((2+2)) up; head -c1 | od -b; stty sane", "Enter")
        shows("0000000 020", "C-p")  # an engine would keep it, as its first key to detach
        shows("restored 5", "exit 5", "Enter")
    finally:
        tmux("kill-server")


def test_the_error_for_a_stock_node_gives_a_command_that_works(lab: Lab) -> None:
    status, _, err = run(lab, "task", "exec", "-e", "A=b c", "old", "sh", "-c", 'echo "$A"')
    assert status == 1 and "node s runs Docker Engine" in err
    ssh, host, *remote = shlex.split(err.splitlines()[-1])
    assert (ssh, host) == ("ssh", lab.nodes["s"].ip)
    shell = ["env", f"DOCKER_HOST=unix://{lab.nodes['s'].socket}", "sh", "-c", " ".join(remote)]
    assert lab.nodes["s"].run(shell).stdout == "b c\n"


def test_stats_show_what_a_task_really_uses(lab: Lab) -> None:
    script = "head -c 30000000 /dev/zero >/dev/shm/fill; echo up; while :; do :; done"
    lab.service("busy", "--limit-cpu=0.1", "--limit-memory=64M", on="w", script=script)
    lab.wait_running("busy")
    tasks: dict[str, Any] = {}

    def measured() -> bool:
        status, out, err = run(lab, "stats", "--no-stream", "--format", "json")
        assert status == 0 and "Traceback" not in err, err
        tasks.update({row["Name"]: row for row in map(json.loads, out.splitlines())})
        busy = tasks.get("busy.1", {"MemoryBytes": 0})
        return busy["MemoryBytes"] > 30e6 and 0.05e9 < busy["NanoCPUs"] < 0.15e9

    try:
        wait_until("the use is shown", measured, 40)
    except TimeoutError as error:
        error.add_note(str(tasks))
        raise
    assert tasks["busy.1"]["MemUsage"].endswith(" / 64MiB") and tasks["busy.1"]["Node"] == "w"
    assert tasks["web.1"]["NanoCPUs"] < 0.05e9 and tasks["web.1"]["MemoryBytes"] < 20e6
    _, out, _ = run(lab, "stats", "--no-stream", "busy")
    assert [line.split()[:2] for line in out.splitlines()[:2]] == [["NODE", "TASKS"], ["w", "1"]]
    assert "busy.1" in out and "web.1" not in out
    lab.manager.docker("service", "rm", "busy")


async def dial_as(node: Swarmd, addr: str) -> GrpcClient:
    """Connect with the certificate of a node, as one who has broken into it."""
    names = ("swarm-root-ca.crt", "swarm-node.crt", "swarm-node.key")
    roots, cert, key = (
        (node.state_dir / "swarm/certificates" / name).read_bytes() for name in names
    )
    key = b"\n".join(line for line in key.splitlines() if line and b":" not in line)  # no headers
    return await dial(addr, Credentials(roots, cert, key), timeout=30)


async def stream_of(*messages: Any) -> AsyncIterator[Any]:
    for message in messages:
        yield message


def test_a_worker_has_no_part_in_the_commands_and_stats_of_another(lab: Lab) -> None:
    [task] = lab.wait_running("web")
    spec = api.ExecSpec(task_id=task["ID"], command=["echo", "honest"])
    follower, victim = lab.nodes["f"], lab.nodes["w"]

    async def attack_exec(worker: GrpcClient, manager: GrpcClient) -> None:
        with pytest.raises(PermissionDenied):
            await anext(worker.server_stream("TaskControl/Exec", spec))
        victim.process.send_signal(signal.SIGSTOP)  # so the attacker is first, and knows the id
        try:
            outputs = manager.server_stream("TaskControl/Exec", spec)
            id = (await anext(outputs)).exec_id
            with pytest.raises(NotFound):
                accept = api.AcceptExecRequest(exec_id=id)
                await anext(worker.server_stream("AgentBroker/AcceptExec", accept))
            with pytest.raises(NotFound):
                forged = stream_of(api.ExecOutput(exec_id=id), api.ExecOutput(stdout=b"forged"))
                await worker.client_stream("AgentBroker/PublishExecOutput", forged)
            with pytest.raises(PermissionDenied):
                typed = stream_of(api.ExecInput(exec_id=id), api.ExecInput(signal="KILL"))
                await worker.client_stream("TaskControl/SendExecInput", typed)
        finally:
            victim.process.send_signal(signal.SIGCONT)
        assert b"".join([one.stdout async for one in outputs]) == b"honest\n"

    async def attack_stats(worker: GrpcClient, manager: GrpcClient, own_id: str) -> None:
        request = api.GetStatsRequest(node_ids=[own_id])
        with pytest.raises(PermissionDenied):
            await worker.unary("TaskControl/GetStats", request)

        async def ask() -> api.NodeStats:
            while (found := (await manager.unary("TaskControl/GetStats", request)).nodes[0]).error:
                pass  # the attacker does not listen yet
            return found

        listen = worker.server_stream("AgentBroker/ListenRequests", api.ListenRequestsRequest())
        async with aclosing(listen), asyncio.TaskGroup() as tasks:
            asking = tasks.create_task(ask())
            assert (await anext(listen)).stats
            report = api.ReportStatsRequest(tasks={task["ID"]: api.Usage(memory_bytes=666)})
            with pytest.raises(PermissionDenied):
                await worker.unary("AgentBroker/ReportStats", report)
            await worker.unary("AgentBroker/ReportStats", api.ReportStatsRequest())
        assert not asking.result().tasks

    async def attack(own_id: str) -> None:
        worker = await dial_as(attacker, f"{follower.ip}:2377")
        manager = await dial_as(follower, f"{lab.manager.ip}:2377")
        try:
            async with asyncio.timeout(60):
                await attack_exec(worker, manager)
                await attack_stats(worker, manager, own_id)
        finally:
            await worker.close()
            await manager.close()

    attacker = lab.enter_context(Swarmd("x", lan=lab.lan))
    lab.enter_swarm(attacker, manager=False)
    own_id = lab.get("/nodes/x")["ID"]
    attacker.stop()
    with lab.lan.host("x").inside():
        asyncio.run(attack(own_id))
    lab.remove_node("x")


def test_stats_name_a_stock_node(lab: Lab) -> None:
    got = run(lab, "stats", "--no-stream", "--nodes", "--node=s", "--format={{.CPUPerc}}")
    assert got == (0, "--\n", "No stats: node s runs Docker Engine, not swarmd\n")
