"""Lists over all engines: what `ps`, `images`, `network ls` and `volume ls` show. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase
from ipaddress import ip_address
from typing import Any

from swarmd.classic.api.states import health_word, state_text, state_word
from swarmd.classic.engines.engine import Engine
from swarmd.classic.engines.lookups import (
    FoundNetwork,
    FoundVolume,
    pick_network,
    unique_networks,
)
from swarmd.classic.scheduler.names import image_matches, split_reference
from swarmd.classic.scheduler.node import EngineContainer
from swarmd.transport.http.errors import bad_request
from swarmd.transport.http.filters import Filters

Pair = tuple[Engine, EngineContainer]
_PREDEFINED = ("none", "host", "bridge")
_UNTAGGED = ("<none>:<none>", "<none>@<none>")


def is_shown(pair: Pair, filters: Filters, *, all: bool) -> bool:
    """Whether `ps` lists the container. Without `all`: only if it runs, on a healthy node."""
    engine, container = pair
    state, summary = container.state, container.summary
    if not all:
        if not (state.get("Running") and engine.healthy):
            return False
        if str(summary.get("Image") or "").partition(":")[0] == "swarm":
            return False  # the cluster's own containers
    names = container.names
    if filters.get("name") and not (names and filters.matches("name", names[0].removeprefix("/"))):
        return False
    labels = container.config.labels
    return (
        filters.matches("id", container.id)
        and filters.has_labels("label", labels)
        and filters.matches("status", state_word(state))
        and filters.matches("node", engine.name)
        and filters.exact("health", health_word(state))
        and filters.exact("is-task", str("com.docker.swarm.task" in labels).lower())
        and _has_volume(container, filters)
        and _has_network(container, filters)
        and _has_exited(container, filters)
    )


def _has_volume(container: EngineContainer, filters: Filters) -> bool:
    mounts = container.info.get("Mounts") or ()
    known = {mount.get(key) for mount in mounts for key in ("Name", "Destination")}
    return not filters.get("volume") or any(value in known for value in filters.get("volume"))


def _has_network(container: EngineContainer, filters: Filters) -> bool:
    if not filters.get("network"):
        return True
    settings = container.summary.get("NetworkSettings") or {}
    networks: dict[str, Any] = settings.get("Networks") or {}
    ids = [str((network or {}).get("NetworkID") or "") for network in networks.values()]
    return any(
        value in networks or any(id.startswith(value) for id in ids)
        for value in filters.get("network")
    )


def _has_exited(container: EngineContainer, filters: Filters) -> bool:
    if not filters.get("exited"):
        return True
    try:
        codes = [int(value) for value in filters.get("exited")]
    except ValueError as error:
        raise bad_request(str(error)) from error
    state = container.state
    return not state.get("Running") and state.get("ExitCode") in codes


def newest_first(pairs: Sequence[Pair]) -> list[Pair]:
    """Sort containers by their time of creation, the newest first, as `docker ps` does."""
    return sorted(pairs, key=lambda pair: str(pair[1].info.get("Created") or ""), reverse=True)


def container_line(pair: Pair, now: float) -> dict[str, Any]:
    """Return a container's entry in `docker ps`.

    Its names include the name of its node, and its ports the node's address.
    """
    engine, container = pair
    skewed = now - engine.engine_state.skew_seconds
    status = state_text(container.state, skewed) if engine.healthy else "Host Down"
    ports = [
        {**port, "IP": engine.ip} if _is_any(port.get("IP")) else port
        for port in container.summary.get("Ports") or ()
    ]
    created = int(container.summary.get("Created") or 0) + int(engine.engine_state.skew_seconds)
    return {
        **container.summary,
        "Created": created,
        "Status": status,
        "Labels": container.config.labels,
        "Names": [f"/{engine.name}{name}" for name in container.names],
        "Ports": ports,
    }


def place_ports(info: dict[str, Any], ip: str) -> None:
    """Replace 0.0.0.0 and other wildcards in a container's port bindings by `ip`.

    `ip` is the address of the container's node.
    """
    for bindings in ((info.get("NetworkSettings") or {}).get("Ports") or {}).values():
        for binding in bindings or ():
            if not binding.get("HostIp") or _is_any(binding["HostIp"]):
                binding["HostIp"] = ip


def _is_any(ip: Any) -> bool:
    try:
        return bool(ip) and ip_address(str(ip)).is_unspecified
    except ValueError:
        return False


def image_lines(
    engines: Sequence[Engine], filters: Filters, *, all: bool = False
) -> list[dict[str, Any]]:
    """Return the entries of `docker images`, newest first.

    An image on several engines has one entry with all its names. Raises `HTTPError` (400) for an
    invalid filter value.
    """
    found = [(engine, image) for engine in engines for image in engine.engine_state.images]
    before, since = (
        _boundary(filters, name, [i for _, i in found]) for name in ("before", "since")
    )
    if filters.get("dangling") and filters.get("dangling")[0] not in ("true", "false"):
        raise bad_request("Invalid filter: 'type'='dangling'")
    merged: dict[str, dict[str, Any]] = {}
    for engine, image in found:
        created = image.get("Created") or 0
        if (
            not _image_is_shown(image, filters, all=all)
            or (before is not None and created >= before)
            or (since is not None and created <= since)
            or (filters.get("node") and not {engine.name, engine.id} & set(filters.get("node")))
        ):
            continue
        line = merged.setdefault(str(image["Id"]), {**image, "RepoTags": [], "RepoDigests": []})
        for key in ("RepoTags", "RepoDigests"):
            line[key] += [name for name in image.get(key) or () if name not in line[key]]
    return sorted(merged.values(), key=lambda image: -(image.get("Created") or 0))


def _boundary(filters: Filters, name: str, images: Sequence[dict[str, Any]]) -> int | None:
    if not filters.get(name):
        return None
    wanted = filters.get(name)[0]
    for image in images:
        if image_matches(image, wanted, with_tag=False):
            return int(image.get("Created") or 0)
    raise bad_request(f"Invalid filter: 'type'='{name}': no such image found: '{wanted}'")


def _image_is_shown(image: dict[str, Any], filters: Filters, *, all: bool) -> bool:
    names = [*(image.get("RepoTags") or ()), *(image.get("RepoDigests") or ())]
    named = any(name not in _UNTAGGED for name in names)
    if filters.get("dangling"):
        if named == (filters.get("dangling")[0] == "true"):
            return False
    elif not (all or named):
        return False
    return filters.has_labels("label", image.get("Labels") or {}) and _refers(names, filters)


def _refers(names: Sequence[str], filters: Filters) -> bool:
    if not filters.get("reference"):
        return True
    candidates = {form for name in names for form in (name, split_reference(name)[0])}
    return any(
        _glob(pattern, candidate)
        for pattern in filters.get("reference")
        for candidate in candidates
    )


def _glob(pattern: str, text: str) -> bool:
    """Whether `text` matches a path pattern. "*" matches no slash, as in Go's path.Match."""
    wanted, parts = pattern.split("/"), text.split("/")
    return len(wanted) == len(parts) and all(
        fnmatchcase(part, shape) for part, shape in zip(parts, wanted, strict=True)
    )


def network_lines(found: list[FoundNetwork], filters: Filters) -> list[dict[str, Any]]:
    """Return the entries of `docker network ls`.

    A network of several engines has one entry; those of a single engine are named NODE/NAME. Raises
    `HTTPError` (400) for an invalid filter value.
    """
    for wanted in filters.get("type"):
        if wanted not in ("custom", "builtin"):
            raise bad_request(f"Invalid filter: 'type'='{wanted}'")
    unique = unique_networks(found)
    if filters.get("name") or filters.get("id"):
        wanted_ids = {
            picked.network["Id"]
            for text in [*filters.get("name"), *filters.get("id")]
            if (picked := pick_network(unique, text)) is not None
        }
        named = filters.get("name")
        unique = [
            item
            for item in unique
            if item.network["Id"] in wanted_ids
            or (named and filters.matches("name", str(item.network["Name"])))
        ]
    return [_network_line(item) for item in unique if _network_is_shown(item, filters)]


def _network_is_shown(item: FoundNetwork, filters: Filters) -> bool:
    network = item.network
    kind = "builtin" if network["Name"] in _PREDEFINED else "custom"
    return (
        all(wanted == kind for wanted in filters.get("type"))
        and filters.has_labels("label", network.get("Labels") or {})
        and filters.exact("driver", str(network.get("Driver") or ""))
        and all(node == item.engine.name for node in filters.get("node"))
    )


def _network_line(item: FoundNetwork) -> dict[str, Any]:
    if item.network.get("Scope") != "local":
        return item.network
    return {**item.network, "Name": f"{item.engine.name}/{item.network['Name']}"}


def volume_lines(found: Sequence[FoundVolume], filters: Filters) -> list[dict[str, Any]]:
    """Return the entries of `docker volume ls`. Volumes of a single engine are named NODE/NAME."""
    lines = []
    for item in found:
        volume, local = item.volume, item.volume.get("Driver") == "local"
        names = filters.get("name")
        if names and not any(name in volume["Name"] for name in names):
            continue
        if not filters.has_labels("label", volume.get("Labels") or {}):
            continue
        if local and not filters.exact("node", item.engine.name):
            continue
        name = f"{item.engine.name}/{volume['Name']}" if local else volume["Name"]
        lines.append({**volume, "Name": name})
    return lines
