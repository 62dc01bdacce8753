"""Real resolvers in a task find names inside and outside the swarm: glibc, musl, Go and nginx.

Needs the Debian packages gcc, musl-tools, golang-go and nginx.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.lab.compose import FIXTURES
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.interop.test_names import OUTSIDE, outside_server

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

BUILDS = {
    "glibc": "gcc -o {} lookup.c",
    "musl": "musl-gcc -static -o {} lookup.c",
    "go": "env CGO_ENABLED=0 go build -o {} lookup.go",
}
STACK = "--label=com.docker.stack.namespace=shop"
CLIENTS = {
    "plain": (),
    "ndots": ("--dns-option=ndots:2",),
    "two-stacks": (STACK, "--network=shop_default"),
    "bridged": ("--network=per-node", "--dns-option=ndots:2"),
}
# nginx does not start unless `upstream` resolves at once. Each location shows the address that it
# has found for ?name=, whether or not a server responds there.
NGINX = """
daemon off; master_process off; user root; pid /tmp/pid; events {}
http {
  access_log off;
  upstream at_start { server web; }
  proxy_connect_timeout 1s;
  add_header Found $upstream_addr always;
  server {
    location /named { resolver NAMESERVER; proxy_pass http://$arg_name; }
    location /embedded { resolver 127.0.0.11; proxy_pass http://$arg_name; }
  }
}"""
START_NGINX = """
mkdir -p /var/lib/nginx; echo root:x:0:0::/: >/etc/passwd; echo root:x:0: >/etc/group
sed "s/NAMESERVER/$(awk '/^nameserver/ {print $2}' /etc/resolv.conf)/" /opt/nginx.conf >/tmp/conf
LD_LIBRARY_PATH=/opt exec /opt/nginx -e stderr -c /tmp/conf"""


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require_engine(*PROGRAMS, "gcc", "musl-gcc", "go", "nginx")
    folder = tmp_path_factory.mktemp("resolvers")
    for name, command in BUILDS.items():
        words = [word.format(folder / name) for word in command.split()]
        subprocess.run(words, cwd=FIXTURES / "resolvers", check=True)
    nginx = str(shutil.which("nginx"))
    for word in (nginx, *subprocess.check_output(["ldd", nginx], text=True).split()):
        if word.startswith("/"):
            shutil.copy(word, folder)
    (folder / "nginx.conf").write_text(NGINX)
    return folder


@pytest.fixture(scope="module")
def lab(programs: Path) -> Iterator[Lab]:
    with Lab() as made:
        server = made.lan.host("outside")
        made.enter_context(outside_server(server))
        docker = made.node("m", manager=True).docker
        docker("network", "create", "--driver=overlay", "back")
        docker("network", "create", "--driver=overlay", STACK, "shop_default")
        docker("network", "create", "--driver=bridge", "--scope=swarm", "per-node")
        made.service("web", "--network=back")
        made.wait_running("web")
        common = ("--network=back", f"--dns={server.ip}", "--dns-search=.")
        once = (f"--mount=type=bind,src={programs},dst=/opt", "--restart-condition=none")
        for name, options in CLIENTS.items():
            made.service(name, *common, *once, *options, script=START_NGINX)
        yield made


def expected_addresses(lab: Lab) -> dict[str, str]:
    virtual_ip = lab.get("/services/web")["Endpoint"]["VirtualIPs"][0]["Addr"]
    task = lab.tasks("web")[0]["NetworksAttachments"][0]["Addresses"][0]
    names = {"web": virtual_ip, "web.back": virtual_ip, "tasks.web": task, "db.corp.test": OUTSIDE}
    return {name: address.partition("/")[0] for name, address in names.items()}


@pytest.mark.parametrize("library", BUILDS)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_library_resolves_inside_and_outside_names(lab: Lab, client: str, library: str) -> None:
    lab.wait_running(client)
    expected = expected_addresses(lab)
    script = "; ".join(f"/opt/{library} {name}" for name in expected)
    assert lab.inside("m", client, script).stdout.splitlines() == list(expected.values())


@pytest.mark.parametrize("location", ["named", "embedded"])
@pytest.mark.parametrize("client", CLIENTS)
def test_nginx_resolves_inside_and_outside_names(lab: Lab, client: str, location: str) -> None:
    def get(path: str) -> str:
        request = f"printf 'GET {path} HTTP/1.0\\r\\n\\r\\n'; cat >&2"
        return lab.inside("m", client, f'nc 127.0.0.1 80 -e sh -c "{request}"').stderr

    lab.wait_running(client)
    wait_until("nginx listens", lambda: "HTTP/1.1" in get("/"))
    for name, address in expected_addresses(lab).items():
        assert f"Found: {address}:80" in get(f"/{location}?name={name}")
