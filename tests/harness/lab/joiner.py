"""Joins swarms or renews certificates with swarmd's client code. Prints the results as JSON.

    python -m tests.harness.lab.joiner {STATE_DIR MANAGER_ADDR TOKEN}...     TOKEN "": renew

It needs its own process, because gRPC's threads stay in the network namespace in which they
started.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.managers import Remote
from swarmd.node.identity import IdentityClient, Request
from swarmd.node.keystore import KeyStore
from swarmd.node.remotes import Remotes
from swarmd.node.statedir import StateDir
from swarmd.transport.rpc.client import dial
from tests.harness.lab.lan import Host

ROOT = Path(__file__).parents[3]


def join(host: Host, state: Path, addr: str, token: str = "") -> dict[str, Any]:
    """Join a swarm (with a token) or renew a certificate (without), from `host`.

    Returns the result of `attempt`.
    """
    return join_each(host, (state, addr, token))[0]


def join_each(host: Host, *attempts: tuple[Path, str, str]) -> list[dict[str, Any]]:
    """For each (state directory, address, token): join a swarm or renew a certificate.

    Works on `host`. Returns the results of `attempt` in the same order.
    """
    arguments = [str(part) for each in attempts for part in each]
    done = host.run(
        [sys.executable, "-m", "tests.harness.lab.joiner", *arguments],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    responds: list[dict[str, Any]] = json.loads(done.stdout)
    return responds


async def attempt(state: StateDir, addr: str, token: str) -> dict[str, Any]:
    """Join a swarm or renew a certificate. Returns the new identity and its keys.

    An error is returned as `{"error": kind, "message": text}`.
    """
    entropy = SystemEntropy()
    client = IdentityClient(dial, Remotes([Remote("", addr)]), SystemClock(), entropy)
    store = KeyStore(state, entropy)
    try:
        if token:
            root_pem, request = await client.download_root(token), Request(token=token)
        else:
            root_pem, request = state.root_pem() or b"", Request(current=store.open())
        granted = await client.obtain(root_pem, request)
    except SwarmError as error:
        return {"error": type(error).__name__, "message": error.message}
    state.save_root(granted.root_pem)
    store.write(granted.identity.pair)  # not encrypted, so that the test can read it
    return {
        "node_id": granted.identity.node_id,
        "role": granted.identity.role,
        "issuer": granted.issuer.public_key.hex(),
        "kek": granted.kek.key.hex(),
        "kek_version": granted.kek.version,
    }


async def attempts(arguments: Sequence[str]) -> list[dict[str, Any]]:
    """Call `attempt` for every three arguments: state directory, address, token.

    Returns the results in order.
    """
    return [
        await attempt(StateDir(Path(arguments[at])), *arguments[at + 1 : at + 3])
        for at in range(0, len(arguments), 3)
    ]


def main() -> None:
    """Join swarms or renew certificates, as the command line says; print the results as JSON."""
    print(json.dumps(asyncio.run(attempts(sys.argv[1:]))))


if __name__ == "__main__":
    main()
