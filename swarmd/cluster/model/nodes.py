"""What a node's description says about the software on the node.

swarmd names itself in a label of the engine, also where it has no engine. Stock managers store
these labels unchanged, and constraints and `node ls --filter label=` can read them.
"""

from __future__ import annotations

from swarmd import api

VERSION_LABEL = "swarmd.version"
# On a node that has an engine but not the driver `overlay`: why not, and what to do.
NO_OVERLAY_LABEL = "swarmd.no-overlay"
# In the last description before an orderly stop of swarmd. The node's containers go on.
STOPPING_LABEL = "swarmd.stopping"
# No node has this id. A swarmd leader answers a request for the status of its certificate, and a
# stock one says "not found". So a node without a certificate can tell them apart.
PROBE_NODE_ID = "swarmd"


def swarmd_version(node: api.Node) -> str:
    """Return the version of swarmd on a node; "" for a stock engine or before its first session."""
    return node.description.engine.labels.get(VERSION_LABEL, "")


def lacks_engine(node: api.Node) -> bool:
    """True if a node has described itself as having no container engine to run tasks on."""
    if swarmd_version(node):
        engine = node.description.engine
        return not engine.engine_version and not engine.plugins
    return node.HasField("description") and not node.description.HasField("engine")


def is_stopping(description: api.NodeDescription) -> bool:
    """True if swarmd on a node has announced an orderly stop, and has not registered since."""
    return STOPPING_LABEL in description.engine.labels
