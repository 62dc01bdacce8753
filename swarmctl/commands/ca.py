"""`swarmctl ca`: show the root certificate, rotate it, watch the rotation."""

from __future__ import annotations

import hashlib
import sys
import time
from typing import Any

import click

from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.swarm import merge_ca, update_swarm
from swarmctl.errors import CliError
from swarmctl.options import Options, ca_options, pass_client, pass_options
from swarmctl.output import echo
from swarmctl.paramtypes import PEM_FILE
from swarmctl.progress import ProgressLines

POLL_SECONDS = 0.2
_DIGEST, _CERTS, _ROOTS = (
    "desired root digest",
    "  rotated TLS certificates",
    "  rotated CA certificates",
)


@click.command(cls=Command)
@ca_options
@click.option(
    "--ca-cert",
    type=PEM_FILE,
    help="Path to the PEM-formatted root CA certificate to use for the new cluster.",
)
@click.option(
    "--ca-key",
    type=PEM_FILE,
    help="Path to the PEM-formatted root CA key to use for the new cluster.",
)
@click.option(
    "--detach",
    "-d",
    is_flag=True,
    help="Exit immediately instead of waiting for the root rotation to converge.",
)
@click.option("--quiet", "-q", is_flag=True, help="Suppress progress output.")
@click.option(
    "--rotate",
    is_flag=True,
    help="Rotate the swarm CA - if no certificate or key are provided, new ones will be generated.",
)
@pass_options
@pass_client
def ca(client: Client, options: Options) -> None:
    """Display and rotate the root CA."""
    swarm = client.get("/swarm").json()
    if not options["rotate"]:
        for flag in ("ca-cert", "ca-key", "cert-expiry", "external-ca"):
            if flag in options.changed:
                raise CliError(f"`--{flag}` flag requires the `--rotate` flag to update the CA")
        _show_root(swarm)
        return
    _check(options)
    spec = swarm["Spec"]
    cert, key = options["ca-cert"], options["ca-key"]
    merge_ca(spec, options, cert)
    for field, value in (("SigningCACert", cert), ("SigningCAKey", key)):
        spec["CAConfig"].pop(field, None)
        if value:
            spec["CAConfig"][field] = value
    if not cert and not key:
        spec["CAConfig"]["ForceRotate"] = spec["CAConfig"].get("ForceRotate", 0) + 1
    update_swarm(client, swarm)
    if options["detach"]:
        return
    progress = None if options["quiet"] else ProgressLines(sys.stdout)
    if not watch(client, progress):
        return
    if not options["quiet"]:
        _show_root(client.get("/swarm").json())


def _check(options: Options) -> None:
    external = bool(options["external-ca"])
    if external and "ca-cert" not in options.changed:
        raise CliError(
            "rotating to an external CA requires the `--ca-cert` flag to specify the external "
            "CA's cert - to add an external CA with the current root CA certificate, use the "
            "`update` command instead"
        )
    if "ca-cert" in options.changed and not external and "ca-key" not in options.changed:
        raise CliError(
            "the --ca-cert flag requires that a --ca-key flag and/or --external-ca flag be "
            "provided as well"
        )


def _show_root(swarm: dict[str, Any]) -> None:
    root = str((swarm.get("TLSInfo") or {}).get("TrustRoot") or "")
    if not root:
        raise CliError("No CA information available")
    echo(root.strip())


def watch(client: Client, progress: ProgressLines | None) -> bool:
    """Wait until every node trusts the new root CA and has a certificate from it.

    Shows the `progress`. Returns False if the user interrupted the wait.
    """
    if progress is not None:
        progress.line(_DIGEST, "")
        progress.line(_CERTS, "")
        progress.line(_ROOTS, " ")
    done = False
    try:
        while True:
            swarm = client.get("/swarm", {"tokens": "false"}).json()
            if done:
                return True
            done = _report(swarm, client.get("/nodes").json(), progress)
            time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        if progress is not None and not done:
            progress.note("Operation continuing in background.")
            progress.note("Use `swarmctl ca` to check progress.")
        return False


def _report(
    swarm: dict[str, Any], nodes: list[dict[str, Any]], progress: ProgressLines | None
) -> bool:
    wanted = swarm.get("TLSInfo") or {}
    root = str(wanted.get("TrustRoot") or "")
    infos = [node.get("Description", {}).get("TLSInfo") or {} for node in nodes]
    issuer = ("CertIssuerPublicKey", "CertIssuerSubject")
    certs = sum(all(info.get(key) == wanted.get(key) for key in issuer) for info in infos)
    roots = sum(info.get("TrustRoot", "") == root for info in infos)
    total = len(nodes)
    over = certs == total and not swarm.get("RootRotationInProgress", False)
    if progress is not None:
        progress.line(_DIGEST, "sha256:" + hashlib.sha256(root.encode()).hexdigest())
        progress.line(_CERTS, "", certs, total, "nodes")
        progress.line(_ROOTS, " ", roots if over else 0, total, "nodes")
    return over and roots == total
