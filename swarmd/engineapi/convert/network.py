"""Convert networks of the cluster for GET /networks and POST /networks/create."""

from __future__ import annotations

from collections.abc import Mapping

from swarmd import api
from swarmd.cluster.model.networks import is_ingress
from swarmd.engineapi.convert.common import Json, put, sorted_map, time_text
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.parts import ANNOTATIONS, DRIVER, META
from swarmd.engineapi.convert.table import Field, Table
from swarmd.engineapi.errors import HTTPError
from swarmd.gocompat.cidr import parse_cidr

# First API versions that have a network's field, as (major, minor).
_ENABLE_IPV4 = (1, 48)
_CONTAINERS_MAP = (1, 52)
_UINT64_MAX = (1 << 64) - 1

_IPAM_CONFIG = Table(
    api.IPAMConfig,
    Field("Subnet", "subnet"),
    Field("IPRange", "range"),
    Field("Gateway", "gateway"),
    Field("AuxiliaryAddresses", show=lambda config: sorted_map(config.reserved) or None),
)


def network_json(network: api.Network, version: tuple[int, int], *, listed: bool = False) -> Json:
    """Return a cluster network for a client of API `version`.

    `listed` is true for GET /networks.
    """
    spec = network.spec
    out: Json = {
        "Name": spec.annotations.name,
        "Id": network.id,
        "Created": time_text(network.meta.created_at),
        "Scope": "swarm",
        "Driver": network.driver_state.name,
    }
    if version >= _ENABLE_IPV4:
        out["EnableIPv4"] = True
    out["EnableIPv6"] = spec.ipv6_enabled
    out["IPAM"] = _ipam(network)
    out["Internal"] = spec.internal
    out["Attachable"] = spec.attachable
    out["Ingress"] = is_ingress(network)
    out["ConfigFrom"] = {"Network": spec.network}
    out["ConfigOnly"] = False
    if version < _CONTAINERS_MAP:
        out["Containers"] = None
    elif not listed:
        out["Containers"] = {}
    out["Options"] = sorted_map(network.driver_state.options) or None
    out["Labels"] = sorted_map(spec.annotations.labels) or None
    return out


def status_json(usage: Mapping[str, tuple[int, int]]) -> Json:
    """Return a network's `Status` from subnet -> (addresses in use, addresses left for tasks)."""
    subnets = {
        subnet: {"IPsInUse": used, "DynamicIPsAvailable": min(free, _UINT64_MAX)}
        for subnet, (used, free) in usage.items()
    }
    return {"IPAM": {"Subnets": subnets}}


def _ipam(network: api.Network) -> Json:
    if not network.HasField("ipam"):
        return {"Driver": "", "Options": None, "Config": None}
    ipam = network.ipam
    return {
        "Driver": ipam.driver.name,
        "Options": sorted_map(ipam.driver.options) or None,
        "Config": [_IPAM_CONFIG.show(config) for config in ipam.configs],
    }


def check_subnets(fields: Fields) -> None:
    """Raise `HTTPError` (500) for an invalid subnet, as Docker Engine's REST API does."""
    for item in fields.child("IPAM").children("Config"):
        subnet = item.text("Subnet")
        if parse_cidr(subnet) is None:
            raise HTTPError(500, f"Invalid subnet {subnet} : invalid CIDR address: {subnet}")


def check_name_and_scope(fields: Fields) -> None:
    """Raise `HTTPError` for a cluster network without a name (500) or with scope `local` (403)."""
    name, driver = fields.text("Name"), fields.text("Driver")
    if not name.strip():
        raise HTTPError(500, f"invalid name: {name}")
    if fields.text("Scope") == "local":
        raise HTTPError(403, f"cannot downgrade network scope for {driver} networks")


def network_spec(fields: Fields) -> api.NetworkSpec:
    """Return the NetworkSpec of a create request.

    The request's scope is ignored, because it follows from the driver.
    """
    spec = api.NetworkSpec(
        internal=fields.flag("Internal"),
        attachable=fields.flag("Attachable"),
        ingress=fields.flag("Ingress"),
        ipv6_enabled=fields.flag("EnableIPv6"),
    )
    spec.annotations.name = fields.text("Name")
    spec.annotations.labels.update(fields.mapping("Labels"))
    spec.driver_config.name = fields.text("Driver")
    spec.driver_config.options.update(fields.mapping("Options"))
    ipam = fields.maybe_child("IPAM")
    if ipam is not None:
        spec.ipam.driver.name = ipam.text("Driver") or "default"
        spec.ipam.driver.options.update(ipam.mapping("Options"))
        spec.ipam.configs.extend(_IPAM_CONFIG.read_all(ipam, "Config"))
    source = fields.maybe_child("ConfigFrom")
    if source is not None:
        spec.network = source.text("Network")
    return spec


def _attached_spec_json(network: api.Network) -> Json:
    out = _ATTACHED_SPEC.show(network.spec)
    put(out, "Ingress", is_ingress(network))
    if network.spec.HasField("ipam"):
        out["IPAMOptions"] = _IPAM_OPTIONS.show(network.spec.ipam)
    if network.spec.network:
        out["ConfigFrom"] = {"Network": network.spec.network}
    return out | {"Scope": "swarm"}


# Within a task, a network has another form than at /networks.
_RANGE = Table(
    api.IPAMConfig, Field("Subnet", "subnet"), Field("Range", "range"), Field("Gateway", "gateway")
)
_IPAM_OPTIONS = Table(
    api.IPAMOptions,
    Field("Driver", "driver", DRIVER, always=True),
    Field("Configs", "configs", _RANGE),
)
_ATTACHED_SPEC = Table(
    api.NetworkSpec,
    *ANNOTATIONS,
    Field("DriverConfiguration", "driver_config", DRIVER),
    Field("IPv6Enabled", "ipv6_enabled"),
    Field("Internal", "internal"),
    Field("Attachable", "attachable"),
)
ATTACHED_NETWORK = Table(
    api.Network,
    *META,
    Field("Spec", show=_attached_spec_json),
    Field("DriverState", "driver_state", DRIVER, always=True),
    Field("IPAMOptions", "ipam", _IPAM_OPTIONS),
)
