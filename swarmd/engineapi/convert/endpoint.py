"""Convert endpoints and their published ports to and from the JSON of the REST API."""

from __future__ import annotations

from swarmd import api
from swarmd.engineapi.convert.codecs import enum
from swarmd.engineapi.convert.common import Json, numbers
from swarmd.engineapi.convert.table import Field, Table

_MODE = enum(
    numbers(api.EndpointSpec.ResolutionMode), "invalid resolution mode: {quoted}", exact=True
)
PORT = Table(
    api.PortConfig,
    Field("Name", "name"),
    Field("Protocol", "protocol"),
    Field("TargetPort", "target_port"),
    Field("PublishedPort", "published_port"),
    Field("PublishMode", "publish_mode"),
)
ENDPOINT_SPEC = Table(api.EndpointSpec, Field("Mode", "mode", _MODE), Field("Ports", "ports", PORT))


def _spec_json(endpoint: api.Endpoint) -> Json:
    return ENDPOINT_SPEC.show(endpoint.spec) if endpoint.HasField("spec") else {}


_VIRTUAL_IP = Table(api.Endpoint.VirtualIP, Field("NetworkID", "network_id"), Field("Addr", "addr"))
ENDPOINT = Table(
    api.Endpoint,
    Field("Spec", show=_spec_json),
    Field("Ports", "ports", PORT),
    Field("VirtualIPs", "virtual_ips", _VIRTUAL_IP),
)
