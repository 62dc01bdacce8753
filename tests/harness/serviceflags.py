"""The requests that a docker client sends for each flag of services, and a program to record them.

python -m tests.harness.serviceflags docker < LINES > tests/fixtures/cli/service-flags.json

LINES are command lines without the program. Each runs against a fake daemon that has one service.
Only the difference to the request of a command without flags is stored.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.harness.fakes.fakedaemon import FakeDaemon, serving

BASES = {"create": "service create -d --no-resolve-image x:1", "update": "service update -d web"}
_FILE = {"UID": "0", "GID": "0", "Mode": 292}
_CONTAINER = {
    "Image": "x:1",
    "Labels": {"cl": "1"},
    "Args": ["a"],
    "Env": ["A=1", "B=2"],
    "Groups": ["g1"],
    "Mounts": [
        {"Type": "tmpfs", "Target": "/t"},
        {"Type": "volume", "Source": "v", "Target": "/v"},
    ],
    "DNSConfig": {"Nameservers": ["1.1.1.1"], "Search": ["x.y"]},
    "Hosts": ["1.2.3.4 a b", "1.2.3.5 a"],
    "Secrets": [{"File": {"Name": "s", **_FILE}, "SecretID": "i", "SecretName": "s"}],
    "Configs": [{"File": {"Name": "c", **_FILE}, "ConfigID": "i", "ConfigName": "c"}],
    "Sysctls": {"net.a": "1"},
    "CapabilityAdd": ["CAP_NET_ADMIN"],
    "CapabilityDrop": ["CAP_MKNOD"],
    "Ulimits": [{"Name": "nofile", "Hard": 2, "Soft": 1}],
    "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 5},
}
_GPU = {"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}
_TASK = {
    "ContainerSpec": _CONTAINER,
    "Resources": {"Limits": {"MemoryBytes": 5}, "Reservations": {"GenericResources": [_GPU]}},
    "RestartPolicy": {"Condition": "none", "MaxAttempts": 1},
    "Placement": {
        "Constraints": ["a==1", "b==2"],
        "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}],
    },
    "Networks": [{"Target": "n1"}],
    "ForceUpdate": 2,
    "Runtime": "container",
}
_PORT = {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}
SERVICE = {
    "ID": "sid",
    "Version": {"Index": 5},
    "Spec": {
        "Name": "web",
        "Labels": {"a": "1", "b": "2"},
        "TaskTemplate": _TASK,
        "Mode": {"Replicated": {"Replicas": 2}},
        "EndpointSpec": {"Mode": "vip", "Ports": [_PORT]},
    },
}
# Lists that docker writes in random order.
_UNORDERED = ("Env", "GenericResources", "Ports", "Secrets", "Configs")


def script(daemon: FakeDaemon) -> FakeDaemon:
    """Set the fake daemon's responses to all requests that flags of services can cause."""
    daemon.api_version = "1.50"
    daemon.on("POST", "/services/create", {"ID": "newid"})
    daemon.on("POST", "/services/sid/update", {"Warnings": ["careful"]})
    daemon.on("GET", "/services/web", SERVICE)
    for name, id in (("n1", "n1"), ("n2", "n2id"), ("net", "netid")):
        daemon.on("GET", f"/networks/{name}", {"Id": id, "Name": name})
    for kind in ("secrets", "configs"):
        names = [f"{kind[0]}1", kind[0]]
        daemon.on("GET", f"/{kind}", [{"ID": f"{n}id", "Spec": {"Name": n}} for n in names])
    platforms = [{"architecture": name, "os": "linux"} for name in ("amd64", "arm")]
    found = {"Descriptor": {"digest": "sha256:" + "a" * 64}, "Platforms": platforms}
    return daemon.on("GET", "/distribution/x:1/json", found)


def flat(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the dotted path and the value of each leaf of a JSON value. A list is one leaf."""
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from flat(item, f"{path}.{key}" if path else key)
    elif path.rpartition(".")[2] in _UNORDERED and isinstance(value, list):
        yield path, sorted(value, key=lambda item: json.dumps(item, sort_keys=True))
    else:
        yield path, value


def changes(base: Any, body: Any) -> dict[str, Any]:
    """Return the values of `body` that differ from `base`, by path; None for those it lacks."""
    before, after = dict(flat(base)), dict(flat(body))
    return {
        path: after.get(path)
        for path in sorted({*before, *after})
        if before.get(path) != after.get(path)
    }


def _run(program: str, line: str, folder: Path) -> tuple[dict[str, Any], Any]:
    daemon = script(FakeDaemon())
    with serving(daemon, folder / "d.sock") as url:
        env = {"PATH": os.environ["PATH"], "HOME": str(folder), "DOCKER_HOST": url}
        command = [program, *shlex.split(line)]
        ran = subprocess.run(command, capture_output=True, text=True, env=env, cwd=folder)
    (folder / "d.sock").unlink()
    bodies = daemon.bodies()
    found: dict[str, Any] = {"line": line, "exit": ran.returncode, "stderr": ran.stderr}
    return found, bodies[-1] if bodies else None


def main(program: str) -> None:
    """Run `program` with each command line from standard input, against a fake daemon.

    Prints a JSON list: each line's exit code and errors, and how its request differs from one
    without flags.
    """
    rows = []
    with tempfile.TemporaryDirectory() as name:
        bases = {key: _run(program, line, Path(name))[1] for key, line in BASES.items()}
        for line in sys.stdin.read().splitlines():
            row, body = _run(program, line, Path(name))
            if body is not None:
                row["changes"] = changes(bases[line.split()[1]], body)
            rows.append(row)
    print("[\n" + ",\n".join(json.dumps(row) for row in rows) + "\n]")


if __name__ == "__main__":
    main(sys.argv[1])
