"""`task exec` and `stats` on Podman, without the right to signal, and when daemons come and go."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence

import pytest

from tests.harness.lab.engines import Engine, require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.podman import Podman
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_exec import (  # noqa: F401
    IDLE,
    add_managers,
    run,
    runs,
    started,
    test_100_mb_go_through_stdin_and_stdout,
    test_a_client_that_vanishes_leaves_nothing,
    test_a_terminal_in_tmux,
    test_input_that_was_cut_off_is_not_taken_for_complete,
    test_signals_pass_input_that_the_command_does_not_read,
    test_stats_show_what_a_task_really_uses,
    test_streams_options_and_exit_code,
    test_what_cannot_run_is_explained,
)

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

# As under the systemd unit: another user, no CAP_KILL, the processes of others hidden. It keeps the
# right to use files, so that it finds this checkout and the engine's socket.
_AS_USER = (
    "mount -t proc -o hidepid=invisible proc /proc; exec setpriv --reuid=997 --regid=997 "
    '--clear-groups --inh-caps=+dac_override,+fowner --ambient-caps=+dac_override,+fowner "$@"'
)
CONFINEMENTS = {
    "root": (),
    "unit": ("unshare", "--mount", "sh", "-ec", _AS_USER, "-"),
    "container": ("unshare", "--pid", "--mount-proc", "--kill-child"),
}


class Confined(Swarmd):
    """A swarmd that is started by the command `wrapper`."""

    wrapper: Sequence[str] = ()

    def command(self) -> Sequence[str]:
        """Return the command line of the daemon."""
        return [*self.wrapper, *super().command()]

    def environment(self) -> dict[str, str]:
        """Return the environment; overlay networks are not needed."""
        return super().environment() | {"SWARMD_NETWORK_SERVICE": "none"}


@pytest.fixture(
    scope="module", params=["docker-unit", "docker-container", "podman-root", "podman-unit"]
)
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Run `web` on the worker w, with each engine and confinement."""
    engine, confinement = request.param.split("-")
    require_engine(*PROGRAMS, "tmux", "podman", "setpriv")
    with Lab() as made:
        made.start_engines("w", kind=Podman if engine == "podman" else Engine)
        add_managers(made)
        worker = Confined(
            "w", lan=made.lan, args=("--engine", f"unix://{made.engines['w'].socket}")
        )
        worker.wrapper = CONFINEMENTS[confinement]
        made.enter_swarm(made.enter_context(worker), manager=False)
        made.service("web", on="w", script=IDLE)
        made.wait_running("web")
        yield made


def test_a_command_that_ignores_the_hangup_is_killed(lab: Lab) -> None:
    with started(
        lab, "web", "sh", "-c", "trap '' HUP PIPE; sleep 1234 & echo up; yes; wait"
    ) as one:
        assert one.stdout is not None and one.stdout.readline() == b"up\n"
        assert runs(lab, "sleep 1234")
    wait_until("the command is gone", lambda: not runs(lab, "sleep 1234"))


def test_a_reader_that_pauses_gets_the_end_of_the_output(lab: Lab) -> None:
    """A Docker Engine drops what is unread two seconds after the command has exited."""
    script = "while printf %4096s; do echo $$ $((n+=4096)) >>/tmp/written; done"
    seen: list[str] = []

    def is_blocked() -> bool:
        seen.append(lab.inside("w", "web", "tail -n1 /tmp/written").stdout)
        return bool(seen[-1]) and seen[-3:] == seen[-1:] * 3

    with started(lab, "web", "sh", "-c", script) as process:
        assert process.stdout is not None
        wait_until("all buffers are full", is_blocked, 90, pause=1)
        pid, written = seen[-1].split()
        lab.inside("w", "web", f"kill -9 {pid}")
        time.sleep(6)
        assert len(process.stdout.read()) >= int(written)
        assert process.wait(60) == 128 + signal.SIGKILL


def test_without_a_shell_a_signal_is_delivered_or_the_user_is_told(lab: Lab) -> None:
    worker = lab.nodes["w"]
    assert isinstance(worker, Confined)
    lab.service("bare", on="w", script="rm /bin/sh; exec sleep 9999")
    lab.wait_running("bare")
    wait_until("sh is gone", lambda: lab.inside("w", "bare", "true").returncode)
    with started(lab, "bare", "busybox", "sh", "-c", "echo up; exec sleep 1234") as process:
        assert process.stdout is not None and process.stderr is not None
        assert process.stdout.readline() == b"up\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 128 + signal.SIGTERM
        assert (b"SIGTERM was not delivered" in process.stderr.read()) == bool(worker.wrapper)
    if worker.wrapper:
        wait_until("the node says so", lambda: "may still run" in worker.log)
    lab.manager.docker("service", "rm", "bare")


def test_a_command_is_hung_up_on_when_a_daemon_on_its_way_goes() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        add_managers(lab)
        lab.node("w")
        lab.service("web", on="w", script=IDLE)
        lab.wait_running("web")
        for name, number in zip(
            "wfm", (signal.SIGTERM, signal.SIGKILL, signal.SIGKILL), strict=True
        ):
            with started(lab, "web", "sh", "-c", "echo up; exec sleep 1234") as process:
                assert process.stdout is not None and process.stderr is not None
                assert process.stdout.readline() == b"up\n"
                lab.nodes[name].signal(number)
                assert process.wait(60) == 1 and b"connection" in process.stderr.read()
            wait_until("the command is gone", lambda: not runs(lab, "sleep 1234"), 60)
            lab.nodes[name].start()
            wait_until(
                "exec works again", lambda: not run(lab, "task", "exec", "web", "true")[0], 90
            )
            assert "Traceback" not in lab.nodes[name].log


def test_users_on_tcp_keep_to_their_roles_and_are_missed_when_their_host_falls_silent() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        add_managers(lab, "-H", "tcp://0.0.0.0:2376")
        lab.node("w")
        stack = "--label=com.docker.stack.namespace=shop"
        lab.manager.docker("network", "create", "-d=overlay", stack, "shop_net")
        restricted = ("--network=shop_net", "--container-label=swarmd.profile=restricted")
        lab.service("web", stack, *restricted, on="w", script=IDLE)
        lab.wait_running("web")
        laptop, env = lab.lan.host("laptop"), lab.manager.environment()

        def user(name: str, *options: str) -> list[str]:
            folder = lab.manager.root / name
            assert run(lab, "user", "create", name, *options, "--out", str(folder), via="m")[0] == 0
            host = f"DOCKER_HOST=tcp://{lab.nodes['f'].ip}:2376"
            tls = ("DOCKER_TLS_VERIFY=1", f"DOCKER_CERT_PATH={folder}")
            return ["env", host, *tls, sys.executable, "-m", "swarmctl"]

        owner = user("owner", "--role=deployer", "--stack=shop")
        for other in (user("v", "--role=viewer"), user("d", "--role=deployer", "--stack=blog")):
            assert "web.1" in laptop.run([*other, "stats", "--no-stream"], env=env).stdout
            done = laptop.run([*other, "task", "exec", "web", "mkdir", "/in"], env=env, check=False)
            assert done.returncode == 1 and "task-exec" in done.stderr, done.stderr
        assert lab.inside("w", "web", "ls /in").returncode
        command = [*owner, "task", "exec", "web", "sh", "-c", "echo up; exec sleep 1234"]
        with laptop.popen(command, env=env, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout is not None and process.stdout.readline() == b"up\n"
                assert runs(lab, "sleep 1234")
                laptop.unplug()
                wait_until("the command is gone", lambda: not runs(lab, "sleep 1234"), 100, pause=2)
            finally:
                process.kill()


def test_under_a_stock_leader_the_errors_say_what_to_do() -> None:
    require_engine(*PROGRAMS)
    with Lab() as lab:
        lab.start_engines("s", "w")
        lab.stock("s")
        worker = lab.node("w", manager=True)
        lab.service("web", on="w", script=IDLE)
        [task] = lab.wait_running("web")
        hint = f"ssh {worker.ip} docker exec web.1.{task['ID']} id\n"
        for via, reason in (("w", "the leader is a Docker Engine"), ("s", "only swarmd can")):
            status, _, err = run(lab, "task", "exec", "web", "id", via=via)
            assert status == 1 and reason in err and err.endswith(hint), err
            status, _, err = run(lab, "stats", via=via)
            assert status == 1 and reason in err, err
        assert "session failed" not in worker.log
