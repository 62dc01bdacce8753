"""What an operator can request when this node creates or joins a cluster."""

from __future__ import annotations

from msgspec import Struct

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.node.statedir import NodeSettings


class NodeOptions(Struct, frozen=True):
    """What an operator has requested with an init."""

    availability: api.NodeSpec.Availability = api.NodeSpec.Availability.ACTIVE
    default_address_pool: tuple[str, ...] = ()
    subnet_size: int = 0
    data_path_port: int = 0
    autolock: bool = False
    node_addr: str = ""  # address of this node, without port


class JoinOptions(Confidential, frozen=True):
    """What an operator has requested with a join; addresses are "host:port"."""

    token: str
    settings: NodeSettings
    availability: api.NodeSpec.Availability = api.NodeSpec.Availability.ACTIVE
    has_engine: bool = True
