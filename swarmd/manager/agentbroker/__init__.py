"""Passes commands and requests for stats to nodes, and the results to clients. See README.md."""

from swarmd.manager.agentbroker.services import AgentBroker, TaskControl

__all__ = ["AgentBroker", "TaskControl"]
