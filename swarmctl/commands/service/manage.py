"""The commands that change services: create, update, scale, rollback, run, rm."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from swarmctl import images, versions
from swarmctl.clickext import Command
from swarmctl.client import Client
from swarmctl.commands.lookup import fetch_service, path_of, remove_each, service_names
from swarmctl.commands.service import converging, extensions, references, schedule
from swarmctl.commands.service.options import (
    create_options,
    detach_option,
    quiet_option,
    require_api_versions,
    update_options,
)
from swarmctl.commands.service.spec import new_service
from swarmctl.commands.service.spec_update import change_service
from swarmctl.credentials import for_image, has_login, no_login_warning
from swarmctl.errors import ApiError, CliError, only_swarmd, raise_all
from swarmctl.humanize import one_of
from swarmctl.options import Options, complete_from, pass_client, pass_options
from swarmctl.output import echo, warn
from swarmd.gocompat.strconv import UINT64_MAX, parse_int

Service = dict[str, Any]


def _send(client: Client, service: Service, headers: dict[str, str], **query: str) -> None:
    """Send a service's changed spec to the daemon, and print the warnings in its response."""
    version = str(service["Version"]["Index"])
    container = service["Spec"]["TaskTemplate"].get("ContainerSpec")
    if container:
        container["Image"] = images.tagged(container["Image"])
    path = f"{path_of('service', service['ID'])}/update"
    response = client.post(path, service["Spec"], {**query, "version": version}, headers)
    _warn((response.json() or {}).get("Warnings"))


def _warn(warnings: Sequence[str] | None) -> None:
    for warning in warnings or ():
        warn(warning)


def _extend(client: Client, options: Options, spec: Service) -> None:
    """Apply the flags that docker lacks, and warn of those that this swarm cannot honour."""
    schedule.apply_flags(options, spec)
    if options.changed & extensions.FLAGS:
        try:
            extensions.apply_flags(options, spec)
        except ValueError as error:
            raise CliError(str(error)) from None
        _warn(list(extensions.limitations(spec, client.get("/nodes").json() or [])))


def _wait(
    client: Client, options: Options, reference: str, quiet: bool = False, *, rollback: bool = False
) -> None:
    if not options["detach"]:
        converging.wait(client, reference, quiet, rollback=rollback)


def _headers(options: Options, image: str) -> dict[str, str]:
    """Return the headers for the daemon: the credentials for the image's registry.

    There are none unless the user gave --with-registry-auth.
    """
    if not options["with-registry-auth"]:
        return {}
    header = for_image(image)
    if not has_login(header):
        warn(no_login_warning([image]))
    return {references.AUTH_HEADER: header}


@click.command(cls=Command, context_settings={"allow_interspersed_args": False})
@create_options
@click.argument("image")
@click.argument("command", nargs=-1, metavar="[COMMAND] [ARG]...")
@pass_options
@pass_client
def create(client: Client, options: Options, image: str, command: Sequence[str]) -> None:
    """Create a new service."""
    require_api_versions(client, options)
    spec = new_service(options, [image, *command], lambda name: references.network_id(client, name))
    _extend(client, options, spec)
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    secrets = references.resolved(client, "secret", options["secret"])
    if secrets:
        container["Secrets"] = secrets
    references.set_configs(client, container, options["config"], options["credential-spec"] or {})
    headers = _headers(options, container["Image"])
    container["Image"] = images.tagged(container["Image"])
    warning = ""
    if not options["no-resolve-image"]:
        warning = references.try_pin_image(client, task, headers)
    response = client.post("/services/create", spec, headers=headers).json()
    _warn([*(response.get("Warnings") or ()), *([warning] if warning else ())])
    echo(response["ID"])
    _wait(client, options, response["ID"], options["quiet"])


@click.command(cls=Command)
@update_options
@click.argument("reference", metavar="SERVICE", shell_complete=complete_from(service_names))
@pass_options
@pass_client
def update(client: Client, options: Options, reference: str) -> None:
    """Update a service."""
    require_api_versions(client, options)
    service = fetch_service(client, reference)
    query = {}
    if options["rollback"]:
        if options.changed - {"rollback", "detach", "quiet"}:
            raise CliError("other flags may not be combined with --rollback")
        query["rollback"] = "previous"
    spec = service["Spec"]
    change_service(options, spec, lambda name: references.network_id(client, name))
    _extend(client, options, spec)
    task = spec["TaskTemplate"]
    _change_references(client, options, task["ContainerSpec"])
    headers = _headers(options, task["ContainerSpec"]["Image"])
    if not headers:
        query["registryAuthFrom"] = "spec"
    warning = ""
    if "image" in options.changed and not options["no-resolve-image"]:
        task["ContainerSpec"]["Image"] = images.tagged(task["ContainerSpec"]["Image"])
        warning = references.try_pin_image(client, task, headers)
    _send(client, service, headers, **query)
    _warn([warning] if warning else ())
    echo(reference)
    _wait(client, options, reference, options["quiet"], rollback=options["rollback"])
    versions.remove_displaced(client, service)


def _change_references(client: Client, options: Options, container: Service) -> None:
    """Change secrets, configs and the credential spec by the flags."""
    gone = {
        kind: references.names_in_use(client, kind, container, options[f"{kind}-rm"])
        for kind in versions.KINDS
    }
    secrets = [
        entry
        for entry in container.pop("Secrets", None) or []
        if entry["SecretName"] not in gone["secret"]
    ]
    secrets += references.resolved(client, "secret", options["secret-add"])
    if secrets:
        container["Secrets"] = secrets
    credential = options["credential-spec"] or {}
    replaced = "credential-spec" in options.changed
    container["Configs"] = [
        entry
        for entry in container.get("Configs") or []
        if (
            not replaced or entry["ConfigName"] == credential.get("Config")
            if "Runtime" in entry
            else entry["ConfigName"] not in gone["config"]
        )
    ]
    if replaced:
        (container.get("Privileges") or {}).pop("CredentialSpec", None)
        if credential:
            container.setdefault("Privileges", {})["CredentialSpec"] = credential
    references.set_configs(client, container, options["config-add"], credential)
    if not container["Configs"]:
        del container["Configs"]


@click.command(cls=Command)
@detach_option
@quiet_option
@click.argument("reference", metavar="SERVICE", shell_complete=complete_from(service_names))
@pass_options
@pass_client
def rollback(client: Client, options: Options, reference: str) -> None:
    """Revert changes to a service's configuration."""
    _send(client, fetch_service(client, reference), {}, rollback="previous")
    echo(reference)
    _wait(client, options, reference, options["quiet"], rollback=True)


@click.command(cls=Command)
@detach_option
@click.argument(
    "targets",
    nargs=-1,
    required=True,
    metavar="SERVICE=REPLICAS...",
    shell_complete=complete_from(service_names),
)
@pass_options
@pass_client
def scale(client: Client, options: Options, targets: Sequence[str]) -> None:
    """Scale one or multiple replicated services."""
    wanted = [_scale_argument(text) for text in targets]
    errors, done = [], []
    for name, text in wanted:
        try:
            _scale_one(client, name, text)
            done.append(name)
        except CliError as error:
            errors.append(CliError(f"{name}: {error.message}"))
    for name in done:
        try:
            _wait(client, options, name)
        except CliError as error:
            errors.append(CliError(f"{name}: {error.message}", error.status))
    raise_all(errors)


def _scale_argument(text: str) -> tuple[str, str]:
    name, _, count = text.partition("=")
    if not name or not count:
        raise click.UsageError(f"invalid scale specifier '{text}'")
    return name, count


def _scale_one(client: Client, name: str, text: str) -> None:
    try:
        replicas = parse_int(text, 0, UINT64_MAX)
    except ValueError as error:
        raise CliError(f"invalid replicas value {text}: {error}") from None
    service = fetch_service(client, name)
    mode = service["Spec"].get("Mode") or {}
    if "Replicated" in mode:
        mode["Replicated"]["Replicas"] = replicas
    elif "ReplicatedJob" in mode:
        mode["ReplicatedJob"]["TotalCompletions"] = replicas
    else:
        raise CliError("scale can only be used with replicated or replicated-job mode")
    _send(client, service, {})
    echo(f"{name} scaled to {replicas}")


@click.command(cls=Command)
@click.option("--detach", "-d", is_flag=True, help="Exit instead of waiting for the run to end.")
@click.option("--force", is_flag=True, help="Stop a run that is in progress.")
@quiet_option
@click.argument("reference", metavar="SERVICE", shell_complete=complete_from(service_names))
@pass_options
@pass_client
def run(client: Client, options: Options, reference: str) -> None:
    """Start a run of a job now."""
    try:
        service = fetch_service(client, reference)
    except ApiError as error:
        if error.code != 404:
            raise
        jobs = [
            service["Spec"]["Name"]
            for service in client.get("/services").json()
            if "JobStatus" in service
        ]
        raise CliError(f"no such service: {reference}; {one_of('job', reference, jobs)}") from None
    query = {"force": "true"} if options["force"] else {}
    with only_swarmd("start a run of a job"):
        started = client.post(f"/swarmd/services/{service['ID']}/run", None, query).json()
    echo(reference)
    if not options["detach"]:
        converging.wait_for_run(client, service["ID"], started["Iteration"], options["quiet"])


@click.command(cls=Command, aliases=["remove"])
@click.argument(
    "names",
    nargs=-1,
    required=True,
    metavar="SERVICE...",
    shell_complete=complete_from(service_names),
)
@pass_client
def rm(client: Client, names: Sequence[str]) -> None:
    """Remove one or more services."""
    remove_each(client, "service", names)
