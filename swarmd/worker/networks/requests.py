"""Translates the networks in a client's requests about containers for the engine. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from swarmd.cluster.model.networks import container_names_warning, original_of, with_swarm_names
from swarmd.transport.http.errors import bad_request
from swarmd.worker.engine.container import Json
from swarmd.worker.networks.inspection import Endpoint, EndpointSettings, Inspection
from swarmd.worker.networks.networks import LocalEndpoint, with_networks
from swarmd.worker.networks.overlay import SHORT_ID_LENGTH
from swarmd.worker.networks.records import HostSettings
from swarmd.worker.networks.standalone import Connection, ports_of

_ENGINE_MODES = ("", "default", "bridge", "host", "none")


def named_networks(body: Json) -> dict[str, EndpointSettings]:
    """Return the settings in a request to create a container, by the network's name or id.

    The networks that every engine has are left out. Raises `ValueError` for a malformed address.
    """
    mode = (body.get("HostConfig") or {}).get("NetworkMode") or ""
    given: Json = {mode: {}} | _endpoints_config(body)
    named = {
        name: EndpointSettings.parse(settings or {})
        for name, settings in given.items()
        if name not in _ENGINE_MODES and ":" not in name
    }
    # Before API 1.44, the MAC address in the first network is a field of the container.
    if named and (mac := body.get("MacAddress")):
        first = next(iter(named))
        named[first] = replace(named[first], mac=named[first].mac or str(mac).lower())
    return named


def host_settings(body: Json) -> HostSettings:
    """Return the ports and DNS servers in such a request. Raises `HTTPError` (400) if malformed."""
    try:
        settings = msgspec.convert(body.get("HostConfig") or {}, HostSettings)
        ports_of(settings.port_bindings or {})
    except (msgspec.ValidationError, ValueError) as error:
        raise bad_request(f"invalid ports or DNS servers: {error}") from None
    return settings


def create_request(
    body: Json, endpoints: Mapping[str, LocalEndpoint], labels: Mapping[str, str]
) -> Json:
    """Return `body` with engine networks. `endpoints` has them by the names that `body` uses."""
    given = _endpoints_config(body)
    configs = {name: settings for name, settings in given.items() if name not in endpoints}
    configs |= {endpoint.name: endpoint.settings for endpoint in endpoints.values()}
    mode = (body.get("HostConfig") or {}).get("NetworkMode") or ""
    host = with_networks(body, list(endpoints.values()))["HostConfig"]
    return body | {
        "Labels": {**(body.get("Labels") or {}), **labels},
        "HostConfig": host | {"NetworkMode": endpoints[mode].name if mode in endpoints else mode},
        "NetworkingConfig": {"EndpointsConfig": configs},
    }


def creation_warnings(body: Json, name: str, connections: Sequence[Connection]) -> list[str]:
    """Return a warning for each network in which other nodes will not resolve a new container."""
    names = (name.removeprefix("/"), body.get("Hostname") or "")
    warnings = (
        container_names_warning(connection.network, (*names, *connection.settings.aliases))
        for connection in connections
    )
    return list(filter(None, warnings))


def with_user_settings(endpoint: LocalEndpoint, settings: EndpointSettings) -> LocalEndpoint:
    """Add the user's aliases, links and the like to an endpoint; in an overlay not the address."""
    kept = ["Aliases", "Links", "DriverOpts", "GwPriority"]
    if endpoint.interface is None:
        kept += ["IPAMConfig", "MacAddress"]
    own = {name: settings.json[name] for name in kept if settings.json.get(name)}
    return replace(endpoint, settings=endpoint.settings | own)


def swarm_targets(name: str, local: Sequence[Json]) -> list[str]:
    """Return under which names or ids to ask the managers for a network, in this order.

    `local` lists the engine's networks. An exact name wins over any id, and the engine gets `name`
    if the managers know none of the targets.
    """
    for network in local:
        if name in (network["Name"], network["Id"]):
            original = original_of(network["Name"])
            return [original[1]] if original else []
    originals = filter(None, (original_of(network["Name"]) for network in local))
    by_prefix = {id for _, id in originals if id.startswith(name) and id != name}
    return [name, *by_prefix] if len(by_prefix) == 1 and len(name) >= SHORT_ID_LENGTH else [name]


def find_endpoint(container: Inspection, reference: str) -> Endpoint | None:
    """Return a container's endpoint in the swarm network with this name, or else with this id."""
    endpoints = container.swarm_endpoints
    for network_id, endpoint in endpoints.items():
        if reference in (endpoint.name, with_swarm_names(endpoint.name), network_id):
            return endpoint
    is_local = any(endpoint.name == reference for endpoint in container.endpoints)
    if is_local or len(reference) < SHORT_ID_LENGTH:
        return None
    return next((endpoints[id] for id in endpoints if id.startswith(reference)), None)


def _endpoints_config(body: Json) -> Json:
    return (body.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}
