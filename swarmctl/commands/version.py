"""`swarmctl version`: the versions of this program and of the daemon."""

from __future__ import annotations

import platform
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import click

from swarmctl import COMMIT, __version__, schemas
from swarmctl.clickext import Command
from swarmctl.client import DEFAULT_API_VERSION, Client
from swarmctl.errors import CliError
from swarmctl.options import format_option, pass_client
from swarmctl.output import TEMPLATE_EXIT_CODE, echo, parse, print_typed
from swarmctl.tabwriter import align
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}
_ENGINE_LINES = (
    ("Go version", "GoVersion"),
    ("Git commit", "GitCommit"),
    ("Built", "BuildTime"),
)


def _client_info(client: Client) -> dict[str, Any]:
    try:
        spoken = client.api_version
    except CliError:
        spoken = DEFAULT_API_VERSION
    machine = platform.machine()
    return {
        "Version": __version__,
        "ApiVersion": spoken,
        "DefaultAPIVersion": DEFAULT_API_VERSION,
        "PythonVersion": platform.python_version(),
        "GitCommit": COMMIT,
        "Os": platform.system().lower(),
        "Arch": _ARCHITECTURES.get(machine, machine),
        "Context": client.endpoint.context,
    }


def _server_info(client: Client) -> dict[str, Any]:
    """Return the daemon's version. An Engine component is added if the daemon lists none."""
    server: dict[str, Any] = client.get("/version").json()
    components = server.setdefault("Components", None) or []
    if not any(component.get("Name") == "Engine" for component in components):
        keys = ("ApiVersion", "MinAPIVersion", "GitCommit", "GoVersion", "Os", "Arch", "BuildTime")
        details = {key: str(server.get(key, "")) for key in keys}
        details["Experimental"] = str(bool(server.get("Experimental"))).lower()
        components = [
            *components,
            {"Name": "Engine", "Version": server.get("Version", ""), "Details": details},
        ]
    for component in components:
        built = (component.get("Details") or {}).get("BuildTime")
        if component.get("Name") == "Engine" and built:
            component["Details"]["BuildTime"] = _built(built)
    server["Components"] = components
    return server


@click.command(cls=Command)
@format_option("-f")
@pass_client
def version(client: Client, output_format: str) -> None:
    """Show the version information."""
    form = output_format
    template = None
    if form:
        try:
            template = parse("{{json .}}" if form == "json" else form, name="version")
        except CliError as error:
            raise CliError(error.message, TEMPLATE_EXIT_CODE) from None
    client_info = _client_info(client)
    server, server_error = None, None
    try:
        server = _server_info(client)
    except CliError as error:
        server_error = error
    if template is not None:
        shown = schemas.typed({"Client": client_info, "Server": server}, schemas.VERSION)
        try:
            print_typed(template, shown)
        except CliError as error:
            raise server_error or error from None
    else:
        lines = _client_lines(client_info) + (_server_lines(server) if server else [])
        echo(align("\n".join(lines), cell_min=20, padding=1))
    if server_error is not None:
        raise server_error


def _client_lines(client: Mapping[str, Any]) -> list[str]:
    spoken, own = client["ApiVersion"], client["DefaultAPIVersion"]
    older = f" (downgraded from {own})" if spoken != own else ""
    return [
        "Client:",
        f" Version:\t{client['Version']}",
        f" API version:\t{spoken}{older}",
        f" Python version:\t{client['PythonVersion']}",
        f" Git commit:\t{client['GitCommit']}",
        f" OS/Arch:\t{client['Os']}/{client['Arch']}",
        f" Context:\t{client['Context']}",
    ]


def _server_lines(server: Mapping[str, Any]) -> list[str]:
    name = (server.get("Platform") or {}).get("Name", "")
    lines = ["", f"Server: {name}".rstrip()]
    for component in server["Components"]:
        details = component.get("Details") or {}
        lines.append(f" {component.get('Name', '')}:")
        lines.append(f"  Version:\t{component.get('Version', '')}")
        if component.get("Name") != "Engine":
            lines += [f"  {key}:\t{details[key]}" for key in sorted(details)]
            continue
        lowest = details.get("MinAPIVersion", "")
        lines.append(f"  API version:\t{details.get('ApiVersion', '')} (minimum version {lowest})")
        for title, key in _ENGINE_LINES:
            lines.append(f"  {title}:\t{details.get(key, '')}")
        lines.append(f"  OS/Arch:\t{details.get('Os', '')}/{details.get('Arch', '')}")
        lines.append(f"  Experimental:\t{details.get('Experimental', '')}")
    return lines


def _built(text: str) -> str:
    """Write a build time in the long form. Other text is unchanged."""
    nanos = parse_time(text)
    if nanos is None:
        return text
    built = datetime.fromtimestamp(nanos // SECOND, UTC)
    return f"{built:%a %b} {built.day:2d} {built:%H:%M:%S %Y}"
