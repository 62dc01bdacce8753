"""A bad release and its way back with real daemons: `kill -9`, backups, roles, a Docker Engine."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab, import_image
from tests.harness.lab.quorum import wait_leader
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd
from tests.harness.lab.workstation import Workstation

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

SERVICES = ("db", "migrate", "web")
# The database has a page under the name of its password, and `web` asks for it with its own.
DATABASE = 'mkdir /site; echo rows > "/site/$$(cat /run/secrets/password)"; exec httpd -f -h /site'
QUERY = 'timeout 3 wget -qO- "http://db/$(cat /run/secrets/password)"'
# swarmctl, which gets SIGSTOP after a number of writes. The comparison of a secret is no write.
STOPPING = """
import itertools, os, signal, sys
from swarmctl.__main__ import main
from swarmctl.client import Client
from swarmctl.stack import revisions

send, writes, revisions.RENEW_SECONDS = Client._send, itertools.count(1), 600

def send_and_stop(client, method, target, *rest):
    response = send(client, method, target, *rest)
    is_write = method == "POST" and not ("/secrets/" in target and "/update" in target)
    if is_write and next(writes) == int(sys.argv[1]):
        os.kill(os.getpid(), signal.SIGSTOP)
    return response

Client._send = send_and_stop
sys.exit(main(sys.argv[2:]))
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Start a worker with an engine, and three managers without one. The image `bad` fails."""
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as made:
        made.start_engines("w")
        import_image(made.engines["w"], "good")
        engine = made.engines["w"]
        change = ("--change", "ENV PATH=/bin BROKEN=1")
        engine.docker("import", *change, str(engine.root / "busybox.tar"), "bad:latest")
        for name in ("m1", "m2", "m3"):
            made.enter_swarm(made.enter_context(Swarmd(name, lan=made.lan)), manager=True)
        made.node("w")
        yield made


def managers(lab: Lab) -> tuple[Swarmd, Swarmd]:
    """Return the leader, and a manager that does not lead."""
    name = wait_leader(cast(Swarmd, lab.manager), "m1", "m2", "m3")
    return cast(Swarmd, lab.nodes[name]), cast(Swarmd, lab.nodes["m2" if name == "m3" else "m3"])


class Shop:
    """One stack, driven through the manager `at`. Its tasks run on the host `w`."""

    def __init__(self, lab: Lab, at: Swarmd, folder: Path, name: str) -> None:
        self.lab, self.at, self.name, self._folder = lab, at, name, folder / name
        self._folder.mkdir()

    def deploy(self, image: str, password: str, *flags: str) -> list[str]:
        """Write the compose file, and return the words that deploy it."""
        quick = {"monitor": "1s", "failure_action": "rollback"}
        common = {"image": "busybox", "secrets": ["password"], "stop_grace_period": "0s"}
        lasting = common | {"deploy": {"update_config": quick | {"monitor": "3s"}}}
        web = 'test -z "$$BROKEN" && exec sleep 999'
        after = {"migrate": {"condition": "service_completed_successfully"}}
        services = {
            "db": lasting | {"command": ["sh", "-c", DATABASE]},
            "migrate": common | {"command": "true", "restart": "no", "depends_on": ["db"]},
            "web": lasting | {"image": image, "command": ["sh", "-c", web], "depends_on": after},
        }
        (self._folder / "password").write_text(password)
        path, secrets = self._folder / "compose.yaml", {"password": {"file": "password"}}
        path.write_text(json.dumps({"services": services, "secrets": secrets}))
        return ["deploy", "--resolve-image=never", "-c", str(path), *flags, self.name]

    def start(
        self, words: list[str], via: Swarmd | None = None, writes: int = 0
    ) -> subprocess.Popen[str]:
        """Start `swarmctl stack WORDS`. With `writes`, it stops itself after so many."""
        script = ["-c", STOPPING, str(writes)] if writes else ["-m", "swarmctl"]
        program = [sys.executable, "-u", *script, "-H", f"unix://{(via or self.at).socket}"]
        pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([*program, "stack", *words], text=True, **pipes)

    def run(self, words: list[str], status: int = 0) -> str:
        """Run `swarmctl stack WORDS` to its end, and return what it has printed."""
        process = self.start(words)
        printed = str(process.communicate(timeout=200)[0])
        print(printed)
        assert process.returncode == status, printed
        return printed

    def passwords(self) -> set[str]:
        """Return the names of the secrets in the specs of the stack's services."""
        specs = [self._get(f"/services/{self.name}_{key}")["Spec"] for key in SERVICES]
        return {spec["TaskTemplate"]["ContainerSpec"]["Secrets"][0]["SecretName"] for spec in specs}

    def _get(self, path: str) -> Any:
        with Rest(self.at.socket, 40) as rest:
            return rest.call("GET", path)

    def outcomes(self) -> list[str]:
        """Return the outcomes of the revisions, once none is deploying."""

        def settled() -> list[str]:
            revisions = self._get(f"/swarmd/stacks/{self.name}")["Revisions"]
            words = [revision["Outcome"] for revision in revisions]
            return [] if "deploying" in words else words

        return list(wait_until("the outcomes are known", settled, 90, pause=1))

    def check(self, password: str) -> None:
        """Check that `web` has this password, and that its query works."""
        script = f'test "$(cat /run/secrets/password)" = {password} && {QUERY}'

        def works() -> bool:
            return "rows" in self.lab.inside("w", f"{self.name}_web", script).stdout

        wait_until("the query works", works, 30)


def test_a_new_image_and_password_are_taken_back_together(lab: Lab, tmp_path: Path) -> None:
    shop = Shop(lab, managers(lab)[1], tmp_path, "shop")
    shop.run(shop.deploy("good", "old"))
    shop.check("old")
    assert "swarmctl stack rollback shop 1" in shop.run(shop.deploy("bad", "new"), 1)
    lab.wait_running("shop_web")
    assert "rows" not in lab.inside("w", "shop_web", QUERY).stdout, "the release is half applied"
    runs = {task["ID"] for task in lab.tasks("shop_migrate")}
    shop.run(["rollback", "shop"])
    shop.check("old")
    assert {task["ID"] for task in lab.tasks("shop_migrate")} <= runs
    assert "is back at revision 3" in shop.run(shop.deploy("bad", "new", "--atomic"), 1)
    shop.check("old")
    assert shop.outcomes() == ["succeeded", "failed", "succeeded", "failed", "succeeded"]
    shop.run(["history", "shop"])
    shop.run(["rm", "shop"])
    assert "has no revisions" in shop.run(["history", "shop"], 1)


def finish(processes: Iterable[subprocess.Popen[str]]) -> list[int]:
    """Wait for commands that run side by side, and return their exit statuses."""
    statuses = []
    for process in list(processes):
        print(process.communicate(timeout=300)[0])
        statuses.append(process.returncode)
    return statuses


def is_stopped(process: subprocess.Popen[str]) -> bool:
    assert process.poll() is None, process.communicate()[0]
    return "State:\tT" in Path(f"/proc/{process.pid}/status").read_text()


@pytest.mark.parametrize("victim", ["client", "leader", "leader-behind-follower"])
def test_kill_9_after_each_write_leaves_a_true_history_and_is_completed(
    lab: Lab, tmp_path: Path, victim: str
) -> None:
    """The client of each stack has come to another write when it, or the leader, is killed.

    The writes are the revision, the new secret of a deploy, three services, and the lock's end.
    """
    shops = [Shop(lab, managers(lab)[1], tmp_path, f"{victim}{number}") for number in range(6)]
    assert not any(finish(shop.start(shop.deploy("good", "old")) for shop in shops))
    for password, version, cut in (("new", ".v2", shops), ("old", "", shops[:5])):
        leading, following = managers(lab)
        commands, earlier = {}, {}
        for shop in cut:
            shop.at = following
            earlier[shop] = shop.outcomes()
            commands[shop] = shop.deploy("good", "new") if version else ["rollback", shop.name]
        via = leading if victim == "leader" else following
        clients = [shop.start(commands[shop], via, writes) for writes, shop in enumerate(cut, 1)]
        for client in clients:
            wait_until("the client has stopped", partial(is_stopped, client), 120)
        if victim != "client":
            leading.kill()
        for client in clients:
            client.send_signal(signal.SIGKILL if victim == "client" else signal.SIGCONT)
        print("exit statuses:", finish(clients))
        if victim != "client":
            wait_leader(following, *{"m1", "m2", "m3"} - {leading.name})
            leading.start()

        found = {shop: shop.outcomes() for shop in cut}
        is_written = {shop: shop.passwords() == {f"{shop.name}_password{version}"} for shop in cut}
        print("outcomes:", *found.values())
        if victim != "leader-behind-follower":  # whose client may go on with the next leader
            assert list(is_written.values()) == [False] * (len(cut) - 2) + [True] * 2
        for shop in cut:
            outcome = "succeeded" if is_written[shop] else "interrupted"
            assert found[shop] == [*earlier[shop], outcome], shop.name

        assert not any(finish(shop.start(commands[shop]) for shop in cut))
        for shop in cut:
            assert shop.passwords() == {f"{shop.name}_password{version}"}
            assert shop.outcomes() == found[shop] + ["succeeded"] * (not is_written[shop])
            shop.check(password)
    shops[0].run(["rm", *(shop.name for shop in shops)])


def test_revisions_come_back_from_a_backup(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    require_compose()
    (tmp_path / "phrase").write_text("a long passphrase for a test\n")
    backup = ("--passphrase-file", str(tmp_path / "phrase"), str(tmp_path / "backup"))
    with Lab() as own:
        node = own.node("w")
        shop = Shop(own, node, tmp_path, "shop")
        # After three releases only a revision, and no service, still needs the first password.
        for password in ("first", "second", "third"):
            shop.run(shop.deploy("busybox", password))
        assert shop.outcomes() == ["succeeded"] * 3
        before = own.get("/swarmd/stacks/shop")
        node.ctl("backup", "create", *backup)
        node.ctl("leave", "--force")
        node.ctl("backup", "restore", "--advertise-addr", node.ip, *backup)
        assert own.get("/swarmd/stacks/shop") == before
        shop.run(["rollback", "shop", "1"])
        shop.check("first")


def test_a_deployer_that_lacks_grants_changes_nothing(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as own:
        node, desk = (
            own.node("w", args=("-H", "tcp://0.0.0.0:2376")),
            Workstation(own.lan, tmp_path),
        )
        rights = ("--role=deployer", "--stack=shop", "--out", str(tmp_path / "ci"))
        printed = node.ctl("user", "create", "ci", *rights).stdout
        desk.run(*shlex.split(printed.strip().splitlines()[-1]))
        shop = Shop(own, node, tmp_path, "shop")
        words = ["--context", "ci", "stack", *shop.deploy("busybox", "new")]
        path = tmp_path / "shop/compose.yaml"
        model = json.loads(path.read_text())
        model["services"]["db"]["volumes"] = ["/srv:/srv"]
        model["services"]["web"] |= {"ports": ["80:80"], "cap_add": ["NET_ADMIN"]}
        path.write_text(json.dumps(model))
        refused = desk.ctl(*words, check=False)
        assert refused.returncode == 1
        grants = re.findall(r"needs the grant (\S+)\)", refused.stderr)
        assert sorted(grants) == ["bind:/srv", "capability:NET_ADMIN", "port:80"], refused.stderr
        for kind in ("services", "secrets", "networks", "swarmd/stacks"):
            assert "shop" not in str(own.get(f"/{kind}"))
        node.ctl("user", "update", "ci", *(f"--grant-add={grant}" for grant in grants))
        assert "Creating service shop_web" in desk.ctl(*words, "--detach").stdout


def test_under_a_docker_engine_leader_a_deploy_works_without_revisions(tmp_path: Path) -> None:
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as own:
        own.stock("w")
        follower = own.enter_context(Swarmd("m", lan=own.lan))
        own.enter_swarm(follower, manager=True)
        shop, why = Shop(own, follower, tmp_path, "shop"), "revisions need a swarmd leader"
        assert why in shop.run(shop.deploy("busybox", "old", "--atomic"), 1)
        assert own.get("/services") == []
        for password in ("old", "new"):
            assert f"no revision is recorded: {why}" in shop.run(shop.deploy("busybox", password))
            assert own.inside("w", "shop_web", "cat /run/secrets/password").stdout == password
        for command in ("history", "rollback"):
            assert why in shop.run([command, "shop"], 1)
        shop.run(["rm", "shop"])
