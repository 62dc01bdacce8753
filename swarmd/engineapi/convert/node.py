"""Convert nodes to the JSON of the REST API, and node specs from it."""

from __future__ import annotations

from swarmd import api
from swarmd.engineapi.convert.codecs import PEM, enum
from swarmd.engineapi.convert.common import numbers
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.parts import (
    ANNOTATIONS,
    META,
    PLATFORM,
    RESOURCES,
)
from swarmd.engineapi.convert.table import Field, Table


def _drop_empty_annotations(fields: Fields, spec: api.NodeSpec) -> None:
    if not spec.annotations.ListFields():
        spec.ClearField("annotations")


_ROLE = enum(numbers(api.NodeRole), "invalid Role: {quoted}", default=None)
_AVAILABILITY = enum(
    numbers(api.NodeSpec.Availability), "invalid Availability: {quoted}", default=None
)
# The membership is not in the JSON and stays zero, as Docker Engine sends it.
_SPEC = Table(
    api.NodeSpec,
    *ANNOTATIONS,
    Field("Role", "desired_role", _ROLE),
    Field("Availability", "availability", _AVAILABILITY),
    finish=_drop_empty_annotations,
)
_PLUGIN = Table(api.PluginDescription, Field("Type", "type"), Field("Name", "name"))
_ENGINE = Table(
    api.EngineDescription,
    Field("EngineVersion", "engine_version"),
    Field("Labels", "labels"),
    Field("Plugins", "plugins", _PLUGIN),
)
_TLS_INFO = Table(
    api.NodeTLSInfo,
    Field("TrustRoot", "trust_root", PEM),
    Field("CertIssuerSubject", "cert_issuer_subject"),
    Field("CertIssuerPublicKey", "cert_issuer_public_key"),
)
_TOPOLOGY = Table(api.Topology, Field("Segments", "segments"))
_CSI_INFO = Table(
    api.NodeCSIInfo,
    Field("PluginName", "plugin_name"),
    Field("NodeID", "node_id"),
    Field("MaxVolumesPerNode", "max_volumes_per_node"),
    Field("AccessibleTopology", "accessible_topology", _TOPOLOGY),
)
_DESCRIPTION = Table(
    api.NodeDescription,
    Field("Hostname", "hostname"),
    Field("Platform", "platform", PLATFORM, always=True),
    Field("Resources", "resources", RESOURCES, always=True),
    Field("Engine", "engine", _ENGINE, always=True),
    Field("TLSInfo", "tls_info", _TLS_INFO, always=True),
    Field("CSIInfo", "csi_info", _CSI_INFO),
)
_STATUS = Table(
    api.NodeStatus, Field("State", "state"), Field("Message", "message"), Field("Addr", "addr")
)
_MANAGER_STATUS = Table(
    api.ManagerStatus,
    Field("Leader", "leader"),
    Field("Reachability", "reachability"),
    Field("Addr", "addr"),
)
_NODE = Table(
    api.Node,
    *META,
    Field("Spec", "spec", _SPEC, always=True),
    Field("Description", "description", _DESCRIPTION, always=True),
    Field("Status", "status", _STATUS, always=True),
    Field("ManagerStatus", "manager_status", _MANAGER_STATUS),
)

node_json, node_spec = _NODE.show, _SPEC.read
