"""The users of the API: create, ls, inspect, update, renew, revoke. Docker has no such commands."""

from __future__ import annotations

import csv
import io
import json
import re
import shlex
import time
from collections.abc import Sequence
from typing import Any

import click

from swarmctl.clickext import Group
from swarmctl.client import Client
from swarmctl.commands.lookup import path_of, remove_each
from swarmctl.errors import CliError, only_swarmd
from swarmctl.humanize import ago, expiry
from swarmctl.options import (
    Options,
    combine,
    complete_from,
    complete_words,
    format_option,
    list_format_option,
    pass_client,
    pass_options,
)
from swarmctl.output import Listing, echo, print_objects, warn
from swarmctl.paramtypes import DAYS
from swarmd.gocompat.template import Struct

User = dict[str, Any]

_KIND = "swarmd/user"  # its path is /swarmd/users
_TITLES = {
    "Name": "NAME",
    "Role": "ROLE",
    "Stacks": "STACKS",
    "State": "STATE",
    "Expires": "EXPIRES",
}
_LISTING = Listing({**_TITLES, "ID": "ID", "Grants": "GRANTS", "CreatedAt": "CREATED"}, _TITLES, {})
_ROLES = complete_words("viewer", "deployer", "admin")
_GRANT_HELP = 'What a deployer may use outside of its stacks ("secret:db", "bind:/srv/data").'


@click.group(cls=Group)
def user() -> None:
    """Manage the users of the API."""


def _names(client: Client) -> list[str]:
    return [found["Name"] for found in client.get("/swarmd/users").json()]


_certificate_options = combine(
    click.option(
        "--csr", metavar="FILE", help="Sign this certificate request instead of generating a key."
    ),
    click.option("--force", "-f", is_flag=True, help="Replace the files in the directory."),
    click.option(
        "--out", "-o", required=True, metavar="DIR", help="Directory for ca.pem, cert.pem, key.pem."
    ),
    click.option(
        "--ttl",
        type=DAYS,
        default="90d",
        show_default=True,
        help="How long the certificate is valid (s|m|h|d).",
    ),
)


@user.command()
@_certificate_options
@click.option("--grant", multiple=True, metavar="KIND:NAME", help=_GRANT_HELP)
@click.option(
    "--role",
    required=True,
    shell_complete=_ROLES,
    help="Role of the user (viewer, deployer or admin).",
)
@click.option("--stack", multiple=True, metavar="NAME", help="A stack that a deployer may change.")
@click.argument("name")
@pass_options
@pass_client
def create(client: Client, options: Options, name: str) -> None:
    """Create a user, and write its certificate and key."""
    rights = {"Role": options["role"], "Stacks": options["stack"], "Grants": options["grant"]}
    _issue(client, options, "/swarmd/users", {"Name": name, **rights})


@user.command()
@_certificate_options
@click.argument("name", shell_complete=complete_from(_names))
@pass_options
@pass_client
def renew(client: Client, options: Options, name: str) -> None:
    """Give a user a new certificate; the old one stops working."""
    _issue(client, options, f"{path_of(_KIND, name)}/renew", {})


def _issue(client: Client, options: Options, path: str, request: dict[str, Any]) -> None:
    """Request a signed certificate, write the files, and print how to use them."""
    # Imported here: its library would slow down the start of every other command.
    from swarmctl.userfiles import UserFiles, new_key_and_csr, read_csr

    key, csr = (None, read_csr(options["csr"])) if options["csr"] else new_key_and_csr()
    with UserFiles(options["out"], key, force=options["force"]) as files:
        with only_swarmd("manage users"):
            made: User = client.post(path, {**request, "CSR": csr, "TTL": options["ttl"]}).json()
        try:
            files.finish(made["CACertificate"], made["Certificate"])
        except CliError as error:
            hint = f"`swarmctl user renew {made['Name']} --out DIR` gives it a new certificate"
            raise CliError(f"{error.message}\nThe user exists: {hint}.") from None
    echo(
        f"The certificate of {made['Role']} {made['Name']} is in {files.directory} and expires "
        f"{expiry(made['ExpiresAt'], time.time())}.\nTo use it, run:\n\n"
        f"    {_context_command(client, made, files.directory)}\n"
    )
    if key is None:
        echo(f"First copy the private key of the request to {files.path('key.pem')}.")
    if path.endswith("/renew"):
        echo(
            "A context has its own copy of the files: if it exists, use `update` instead of "
            "`create`."
        )
    _warn_without_stacks(made)
    for warning in made["Warnings"]:
        warn(f"WARNING: {warning}")


def _context_command(client: Client, made: User, directory: str) -> str:
    host = next(iter(made["Hosts"]), "tcp://MANAGER:2376")
    if client.endpoint.scheme == "tcp":
        host = client.endpoint.url  # known to work, also behind a load balancer
    paths = (f"{name}={directory}/{name}.pem" for name in ("ca", "cert", "key"))
    fields = io.StringIO()
    csv.writer(fields, lineterminator="").writerow([f"host={host}", *paths])
    context = re.sub(r"^(.|default)$", r"user-\1", made["Name"].replace("@", "-"))  # docker's rules
    return shlex.join(["docker", "context", "create", context, "--docker", fields.getvalue()])


def _warn_without_stacks(found: User) -> None:
    if found["Role"] == "deployer" and not found["Stacks"]:
        command = f"swarmctl user update {found['Name']} --stack-add NAME"
        warn(f"WARNING: a deployer without a stack can only read: run `{command}`")


@user.command(aliases=["list"])
@list_format_option
@click.option("--quiet", "-q", is_flag=True, help="Only display names.")
@pass_client
def ls(client: Client, output_format: str, quiet: bool) -> None:
    """List users."""
    with only_swarmd("manage users"):
        listed: list[User] = client.get("/swarmd/users").json()
    rows = [
        Struct(
            "user.userContext",
            {
                **{name: found[name] for name in ("ID", "Name", "Role", "State")},
                "Stacks": ", ".join(found["Stacks"]),
                "Grants": ", ".join(found["Grants"]),
                "Expires": expiry(found["ExpiresAt"], time.time()),
                "CreatedAt": ago(found["CreatedAt"], time.time()),
            },
        )
        for found in listed
    ]
    _LISTING.print(rows, output_format or ("{{.Name}}" if quiet else ""), False)


@user.command()
@format_option("-f")
@click.argument(
    "names", nargs=-1, required=True, metavar="USER...", shell_complete=complete_from(_names)
)
@pass_client
def inspect(client: Client, names: Sequence[str], output_format: str) -> None:
    """Display detailed information on one or more users."""

    def fetch(name: str) -> tuple[Struct, str]:
        with only_swarmd("manage users"):
            raw = client.get(path_of(_KIND, name)).text()
        found = json.loads(raw)
        return Struct("swarm.User", found, found), raw

    print_objects(names, output_format, fetch)


@user.command()
@click.option("--grant-add", multiple=True, metavar="KIND:NAME", help=_GRANT_HELP)
@click.option("--grant-rm", multiple=True, metavar="KIND:NAME", help="Remove a grant.")
@click.option(
    "--role",
    default="",
    shell_complete=_ROLES,
    help="Role of the user (viewer, deployer or admin).",
)
@click.option("--stack-add", multiple=True, metavar="NAME", help="Let a deployer change a stack.")
@click.option(
    "--stack-rm", multiple=True, metavar="NAME", help="Remove a deployer's access to a stack."
)
@click.argument("name", shell_complete=complete_from(_names))
@pass_options
@pass_client
def update(client: Client, options: Options, name: str) -> None:
    """Change a user's rights; the certificate remains valid."""
    with only_swarmd("manage users"):
        found: User = client.get(path_of(_KIND, name)).json()
    request = {"Role": options["role"] or found["Role"]}
    for field, noun in (("Stacks", "stack"), ("Grants", "grant")):
        removed = options[f"{noun}-rm"]
        if missing := [value for value in removed if value not in found[field]]:
            has = ", ".join(found[field]) or "none"
            raise CliError(f"user {found['Name']} has no {noun} {missing[0]}: it has {has}")
        kept = found[field] if request["Role"] == "deployer" else []
        request[field] = [value for value in kept if value not in removed] + options[f"{noun}-add"]
    query = {"version": str(found["Version"]["Index"])}
    _warn_without_stacks(
        client.post(f"{path_of(_KIND, found['ID'])}/update", request, query).json()
    )
    echo(name)


@user.command(aliases=["rm", "remove"])
@click.option("--all", "everyone", is_flag=True, help="Revoke all users, and replace their CA.")
@click.argument("names", nargs=-1, metavar="[USER]...", shell_complete=complete_from(_names))
@pass_client
def revoke(client: Client, names: Sequence[str], everyone: bool) -> None:
    """Revoke one or more users, and end their connections."""
    if bool(names) == everyone:
        raise click.UsageError("Specify user names or --all.")
    if not everyone:
        remove_each(client, _KIND, names)
        return
    with only_swarmd("manage users"):
        for name in client.delete("/swarmd/user-ca").json()["Revoked"]:
            echo(name)
