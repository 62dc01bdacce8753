"""Describes the engine's copy of a swarm network that each node has by itself. Pure functions."""

from __future__ import annotations

import re
from typing import Any

from swarmd import api
from swarmd.cluster.model.networks import is_predefined

# The name marks a copy, because an engine refuses labels together with `--config-from`. It also
# keeps the copy apart from the swarm's network, and from a local one of the same name.
_COPY = re.compile(r".+\.swarmd-[0-9a-z]{25}")


def needs_copy(network: api.Network) -> bool:
    """True for a network made with `--driver bridge --scope swarm`."""
    return network.driver_state.name == "bridge" and not is_predefined(network)


def local_name(network: api.Network) -> str:
    """Return the name that a network of the swarm has on the engine."""
    name = network.spec.annotations.name
    return f"{name}.swarmd-{network.id}" if needs_copy(network) else name


def is_copy(name: str) -> bool:
    """True if the engine's network of this name was created for tasks."""
    return _COPY.fullmatch(name) is not None


def network_request(network: api.Network) -> dict[str, Any]:
    """Return the body of POST /networks/create.

    As on a stock worker, options and addresses are those that the manager allocated, not the
    spec's.
    """
    spec, ipam = network.spec, network.ipam
    body: dict[str, Any] = {
        "Name": local_name(network),
        "CheckDuplicate": True,  # engines before 25 allow two networks of one name
        "Driver": network.driver_state.name,
        "Options": dict(network.driver_state.options),
        "Labels": dict(spec.annotations.labels),
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "EnableIPv6": spec.ipv6_enabled,
    }
    if spec.network:
        body["ConfigFrom"] = {"Network": spec.network}
    if ipam.driver.name or ipam.configs:
        body["IPAM"] = {
            "Driver": ipam.driver.name,
            "Options": dict(ipam.driver.options),
            "Config": [
                {"Subnet": one.subnet, "IPRange": one.range, "Gateway": one.gateway}
                for one in ipam.configs
            ],
        }
    return body
