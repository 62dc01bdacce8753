"""Filters of lists: the keys that each list allows, and their form in the gRPC service Control."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarmd import api
from swarmd.engineapi.convert.common import Json, numbers
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.transport.http.filters import Filters

_ROLES = numbers(api.NodeRole)
_MEMBERSHIPS = numbers(api.NodeSpec.Membership)
_STATES = numbers(api.TaskState)
_PORT_FIELDS = {"publish": "PublicPort", "expose": "PrivatePort"}
_PORT_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(\w*))?")

NODE_KEYS = frozenset({"name", "id", "label", "role", "membership", "node.label"})
TASK_KEYS = frozenset(
    {"name", "id", "label", "service", "node", "desired-state", "_up-to-date", "runtime"}
)
SERVICE_KEYS = frozenset({"name", "id", "label", "mode", "runtime"})
SECRET_KEYS = frozenset({"names", "name", "id", "label"})
CONFIG_KEYS = frozenset({"name", "id", "label"})
NETWORK_KEYS = frozenset({"dangling", "driver", "id", "label", "name", "scope", "type"})
NETWORK_PRUNE_KEYS = frozenset({"label", "label!", "until"})


def parse_filters(text: str, *, old_status: int | None = None) -> Filters:
    """Parse the `filters` query value.

    Raises an `HTTPError` for invalid text: status 400, or `old_status` and the message of Go's JSON
    decoder, as engines before 23.0 answer.
    """
    try:
        return Filters.parse(text)
    except ValueError as error:
        if old_status is None:
            raise bad_request("invalid filter") from None
        raise HTTPError(old_status, str(error)) from None


def node_filters(filters: Filters) -> api.ListNodesRequest.Filters:
    """Return the filters of GET /nodes for Control."""
    filters.check(NODE_KEYS)
    return api.ListNodesRequest.Filters(
        name_prefixes=filters.get("name"),
        id_prefixes=filters.get("id"),
        labels=filters.labels("label"),
        node_labels=filters.labels("node.label"),
        roles=_chosen(filters, "role", _ROLES),
        memberships=_chosen(filters, "membership", _MEMBERSHIPS),
    )


def _chosen(filters: Filters, key: str, known: Mapping[str, Any]) -> list[Any]:
    """Return the enum values that the filter `key` names. `known` has the values by name.

    Empty words are ignored; unknown ones are refused.
    """
    words = [word for word in filters.get(key) if word]
    for word in words:
        if word.lower() not in known:
            raise HTTPError(500, f"Invalid {key} filter: '{word}'")
    return [known[word.lower()] for word in words]


def task_filters(filters: Filters) -> api.ListTasksRequest.Filters:
    """Return the filters of GET /tasks for Control. Services and nodes must be ids already."""
    return api.ListTasksRequest.Filters(
        name_prefixes=filters.get("name"),
        id_prefixes=filters.get("id"),
        labels=filters.labels("label"),
        service_ids=filters.get("service"),
        node_ids=filters.get("node"),
        up_to_date=bool(filters.get("_up-to-date")),
        runtimes=filters.get("runtime"),
        desired_states=_chosen(filters, "desired-state", _STATES),
    )


def stored_filters(filters: Filters, keys: frozenset[str]) -> dict[str, Any]:
    """Return the filters of GET /secrets or /configs for the control API.

    `keys` are the allowed filters. The result has the keys `names`, `name_prefixes`, `id_prefixes`
    and `labels`.
    """
    filters.check(keys)
    return {
        "names": filters.get("names"),
        "name_prefixes": filters.get("name"),
        "id_prefixes": filters.get("id"),
        "labels": filters.labels("label"),
    }


class PortFilter:
    """The filters `publish` and `expose` of GET /containers/json, each "PORT[-PORT][/PROTOCOL]".

    As in Docker Engine, one matching value of either filter is enough. Raises `HTTPError` (400).
    """

    def __init__(self, filters: Filters) -> None:
        self.keys = {key for key in _PORT_FIELDS if filters.get(key)}
        self._wanted: list[tuple[str, range, str]] = []
        for key in self.keys:
            for value in filters.get(key):
                match = _PORT_RANGE.fullmatch(value)
                ports = range(int(match[1]), int(match[2] or match[1]) + 1) if match else None
                if not match or not ports or ports[-1] > 65535:
                    expected = "expected PORT[-PORT][/PROTOCOL]"
                    raise bad_request(f"invalid filter '{key}={value}': {expected}")
                self._wanted.append((_PORT_FIELDS[key], ports, match[3] or "tcp"))

    def includes(self, container: Json) -> bool:
        """Whether an entry of the list of containers passes."""
        return not self._wanted or any(
            entry.get(field, 0) in ports and entry.get("Type") == protocol
            for entry in container.get("Ports") or ()
            for field, ports, protocol in self._wanted
        )


class NetworkFilter:
    """Selects the cluster networks that GET /networks shows.

    The engine applies the same filters to its own list.
    """

    def __init__(self, filters: Filters) -> None:
        filters.check(NETWORK_KEYS)
        dangling = filters.get("dangling")
        if len(dangling) > 1:
            raise bad_request('got more than one value for filter key "dangling"')
        if dangling and dangling[0] not in ("0", "false", "1", "true"):
            raise bad_request(
                'invalid value for filter \'dangling\', must be "true" (or "1"), '
                'or "false" (or "0")'
            )
        for kind in filters.get("type"):
            if kind not in ("builtin", "custom"):
                raise HTTPError(500, f"invalid filter: 'type'='{kind}'")
        self._filters = filters
        self._dangling = dangling[0] in ("1", "true") if dangling else None

    def includes(self, network: api.Network) -> bool:
        """Whether `network` matches every filter key."""
        filters = self._filters
        name = network.spec.annotations.name
        # The use of cluster networks is not tracked, so each counts as dangling.
        predefined = name in ("bridge", "host", "none", "default")
        kinds = filters.get("type")
        return (
            filters.exact("driver", network.driver_state.name)
            and filters.matches("name", name)
            and filters.matches("id", network.id)
            and filters.has_labels("label", network.spec.annotations.labels)
            and filters.exact("scope", "swarm")
            and (self._dangling is None or self._dangling is not predefined)
            and (not kinds or ("builtin" if predefined else "custom") in kinds)
        )
