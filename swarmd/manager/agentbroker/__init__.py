"""Passes commands, stats and the data of volumes between nodes and clients. See README.md."""

from swarmd.manager.agentbroker.services import AgentBroker, TaskControl
from swarmd.manager.agentbroker.transfers import VolumeControl

__all__ = ["AgentBroker", "TaskControl", "VolumeControl"]
