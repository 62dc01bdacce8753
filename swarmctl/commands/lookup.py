"""Short calls to the daemon that several commands need."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

from swarmctl.client import Client
from swarmctl.errors import CliError, only_swarmd, raise_all
from swarmctl.output import echo


def path_of(kind: str, id: str) -> str:
    """Return an object's path in the API, for example `/nodes/<id>` for the kind `node`.

    Raises CliError for an empty id, because that would be the path of the whole list.
    """
    if not id.strip():
        raise CliError(f"invalid {kind} name or ID: value is empty")
    return f"/{kind}s/{quote(id.strip(), safe='/:@!$&()*+,;=')}"


def node_path(id: str) -> str:
    """Return a node's path in the API: `/nodes/<id>`."""
    return path_of("node", id)


def own_node(client: Client, reference: str) -> str:
    """Return `reference`; if it is "self", the id of the node on which the daemon runs.

    Raises CliError if that node is in no swarm.
    """
    if reference != "self":
        return reference
    node_id = str(client.get("/info").json()["Swarm"]["NodeID"])
    if not node_id:
        client.get("/nodes")  # raises the daemon's reason: not in a swarm, not a manager, locked
        raise CliError("node ID not found in /info")
    return node_id


def swarmd_version(node: dict[str, Any]) -> str:
    """Return the version of swarmd on a node of the API; "" for a Docker Engine."""
    labels = node.get("Description", {}).get("Engine", {}).get("Labels") or {}
    return str(labels.get("swarmd.version", ""))


def remove_each(
    client: Client, kind: str, references: Sequence[str], query: dict[str, str] | None = None
) -> None:
    """Remove the objects of one `kind` that `references` name, and print each name.

    An error does not stop the rest. All errors are raised together at the end.
    """
    errors = []
    for reference in references:
        try:
            client.delete(path_of(kind, reference), query)
            echo(reference)
        except CliError as error:
            errors.append(error)
    raise_all(errors)


def fetch_service(client: Client, reference: str) -> dict[str, Any]:
    """Return a service as the user specified it, without defaults filled in.

    The result is the API's Service object. Raises ApiError, with code 404 if there is none.
    """
    query = {"insertDefaults": "false"}
    found: dict[str, Any] = client.get(path_of("service", reference), query).json()
    return found


def node_names(client: Client) -> list[str]:
    """Return hostnames and `self`, for completion."""
    nodes: list[dict[str, Any]] = client.get("/nodes").json()
    return [*sorted(node["Description"].get("Hostname", "") for node in nodes), "self"]


def network_names(client: Client) -> list[str]:
    """Return network names, for completion."""
    return sorted(network["Name"] for network in client.get("/networks").json())


def service_names(client: Client) -> list[str]:
    """Return service names, for completion."""
    return sorted(service["Spec"]["Name"] for service in client.get("/services").json())


def volume_names(client: Client) -> list[str]:
    """Return the names of the local volumes of all nodes."""
    with only_swarmd("list the volumes of all nodes"):
        return [found["Name"] for found in client.get("/swarmd/volumes").json()]
