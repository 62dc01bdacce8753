"""Replace names in a spec by ids or digests: networks, secrets, configs, images."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

from swarmctl import versions
from swarmctl.client import Client
from swarmctl.commands.lookup import path_of
from swarmctl.errors import CliError
from swarmctl.options import filter_query
from swarmd.base import images

Spec = dict[str, Any]
AUTH_HEADER = "X-Registry-Auth"
LOGIN_ADVICE = "For a private image, run `docker login` and add --with-registry-auth."


def network_id(client: Client, reference: str) -> str:
    """Return the id of a network of the swarm.

    `reference` is its name or id. Raises ApiError if there is none.
    """
    return str(client.get(path_of("network", reference), {"scope": "swarm"}).json()["Id"])


def resolved(client: Client, kind: str, references: Sequence[Spec]) -> list[Spec]:
    """Return the references to secrets or configs (`kind`) with the ids added.

    The name of one that was rotated stands for its newest version. Raises CliError if one does not
    exist.
    """
    if not references:
        return []
    name, targets = f"{kind.title()}Name", set()
    for reference in references:
        target = reference["File"]["Name"] if "File" in reference else None
        if target is not None and target in targets:
            raise CliError(f"duplicate {kind} target for {reference[name]} not allowed")
        targets.add(target)
    wanted = [("name", versions.name_prefix(reference[name])) for reference in references]
    listed = client.get(f"/{kind}s", filter_query(wanted)).json() or []
    found = []
    for reference in references:
        if not (known := versions.named(kind, reference[name], listed)):
            raise CliError(f"{kind} not found: {reference[name]}")
        newest = {name: known[-1]["Spec"]["Name"], f"{kind.title()}ID": known[-1]["ID"]}
        found.append(reference | newest)
    return found


def names_in_use(client: Client, kind: str, container: Spec, names: Sequence[str]) -> set[str]:
    """Return `names` of secrets or configs, and those of their versions that `container` uses."""
    found = set(names)
    for use in container.get(f"{kind.title()}s") or ():
        used = use[f"{kind.title()}Name"]
        stem = versions.name_prefix(used.rpartition(".v")[0])
        if stem in map(versions.name_prefix, names):
            stored = client.get(path_of(kind, use[f"{kind.title()}ID"])).json()
            if versions.base_name(stored) in names:
                found.add(used)
    return found


def set_configs(client: Client, container: Spec, added: Sequence[Spec], credential: Spec) -> None:
    """Add configs to a container's spec, including the config that holds a credential spec.

    `added` are the API's ConfigReferences without ids. Raises CliError if a config does not exist.
    """
    wanted = list(added)
    old = container.get("Configs") or []
    name = credential.get("Config")
    if name and not any("Runtime" in entry and entry["ConfigName"] == name for entry in old):
        wanted.append({"ConfigName": name, "Runtime": {}})
    configs = [*old, *resolved(client, "config", wanted)]
    if configs:
        container["Configs"] = configs
    if name:
        *_, held = (entry for entry in configs if "Runtime" in entry)
        container["Privileges"]["CredentialSpec"] = {"Config": held["ConfigID"]}


def try_pin_image(client: Client, task: Spec, headers: Mapping[str, str]) -> str:
    """Call `pin_image`. Returns a warning if that fails, else ""."""
    image = task["ContainerSpec"]["Image"]
    try:
        pin_image(client, task, headers)
    except CliError as error:
        needs_flag = not headers and images.asks_for_login(error.message)
        return (
            f"image {image} could not be accessed on a registry to record\nits digest. Each node "
            f"will access {image} independently,\npossibly leading to different nodes running "
            "different\nversions of the image.\n"
        ) + (f"The registry has denied access. {LOGIN_ADVICE}" if needs_flag else "")
    return ""


def pin_image(client: Client, task: Spec, headers: Mapping[str, str]) -> None:
    """Add the digest and the platforms of a task's image to the task's spec.

    Raises CliError if the daemon cannot find them.
    """
    image = task["ContainerSpec"]["Image"]
    found = client.get(f"/distribution/{quote(image, safe='/:@')}/json", headers=headers).json()
    parsed = images.parse(image)
    if parsed is not None and not parsed.digest:
        digest = found["Descriptor"]["digest"]
        task["ContainerSpec"]["Image"] = str(parsed._replace(digest=digest))
    if found.get("Platforms"):
        task.setdefault("Placement", {})["Platforms"] = [
            _platform(entry) for entry in found["Platforms"]
        ]


def _platform(entry: Spec) -> Spec:
    # Nodes report armv7l or armv6l where images say arm, so the architecture is left open.
    architecture = entry.get("architecture", "")
    platform = {"Architecture": architecture, "OS": entry.get("os", "")}
    if architecture.lower() == "arm":
        del platform["Architecture"]
    return {key: value for key, value in platform.items() if value}
