"""What a node's description says about the software on the node.

swarmd names itself in a label of the engine, also where it has no engine. Stock managers store
these labels unchanged, and constraints and `node ls --filter label=` can read them.
"""

from __future__ import annotations

from swarmd import api

VERSION_LABEL = "swarmd.version"


def swarmd_version(node: api.Node) -> str:
    """Return the version of swarmd on a node; "" for a stock engine or before its first session."""
    return node.description.engine.labels.get(VERSION_LABEL, "")


def lacks_engine(node: api.Node) -> bool:
    """True if a node has described itself as having no container engine to run tasks on."""
    if swarmd_version(node):
        engine = node.description.engine
        return not engine.engine_version and not engine.plugins
    return node.HasField("description") and not node.description.HasField("engine")
