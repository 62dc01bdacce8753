"""What a node's description says about the software on the node.

swarmd names itself in a label of the engine, also where it has no engine. SwarmKit managers store
these labels unchanged, and constraints and `node ls --filter label=` can read them.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Network

from swarmd import api

VERSION_LABEL = "swarmd.version"
# On a node that has an engine but not the driver `overlay`: why not, and what to do.
NO_OVERLAY_LABEL = "swarmd.no-overlay"
# The IPv4 subnets that the host and its engine use, separated by commas. Subnets from the address
# pool avoid them. A manager reads the first `SUBNETS_MAX`.
SUBNETS_LABEL = "swarmd.subnets"
SUBNETS_MAX = 256
# In the last description before an orderly stop of swarmd. The node's containers go on.
STOPPING_LABEL = "swarmd.stopping"
# No node has this id. A swarmd leader answers a request for the status of its certificate, and a
# SwarmKit one says "not found". So a node without a certificate can tell them apart.
PROBE_NODE_ID = "swarmd"


def swarmd_version(node: api.Node) -> str:
    """Return a node's swarmd version; "" for a Docker Engine or before its first session."""
    return node.description.engine.labels.get(VERSION_LABEL, "")


def is_docker_engine(node: api.Node) -> bool:
    """True if a node has described itself, and does not run swarmd."""
    return node.description.HasField("engine") and not swarmd_version(node)


def lacks_engine(node: api.Node) -> bool:
    """True if a node has described itself as having no container engine to run tasks on."""
    if swarmd_version(node):
        engine = node.description.engine
        return not engine.engine_version and not engine.plugins
    return node.HasField("description") and not node.description.HasField("engine")


def is_stopping(description: api.NodeDescription) -> bool:
    """True if swarmd on a node has announced an orderly stop, and has not registered since."""
    return STOPPING_LABEL in description.engine.labels


def local_subnets(node: api.Node) -> list[IPv4Network]:
    """Return the subnets that a node's host and engine use. A Docker Engine reports none."""
    text = node.description.engine.labels.get(SUBNETS_LABEL, "")
    return parse_subnets(text.split(",", SUBNETS_MAX)[:SUBNETS_MAX])


def parse_subnets(texts: Iterable[str]) -> list[IPv4Network]:
    """Return the IPv4 subnets among texts such as `10.0.0.0/24`, and leave out all others."""
    subnets = []
    for text in texts:
        with suppress(ValueError):
            subnets.append(IPv4Network(text, strict=False))
    return subnets
