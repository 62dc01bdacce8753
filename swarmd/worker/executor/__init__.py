"""Runs the tasks of this node as containers. See README.md."""

from swarmd.worker.engine.base import (
    Container,
    Executor,
    Health,
    NoExecutor,
    Payloads,
    Phase,
    TaskFailed,
    remove_abandoned,
)
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.executor.engine import EngineExecutor
from swarmd.worker.executor.memory import MemoryFiles

__all__ = [
    "Container",
    "EngineConnector",
    "EngineExecutor",
    "Executor",
    "Health",
    "MemoryFiles",
    "NoExecutor",
    "Payloads",
    "Phase",
    "TaskFailed",
    "remove_abandoned",
]
