"""The Docker Engine REST API of a swarmd node. See README.md; start at `app.EngineAPI`."""

from swarmd.engineapi.app import EngineAPI
from swarmd.engineapi.backend import (
    Backend,
    HostFacts,
    InitRequest,
    JoinRequest,
    LocalState,
)
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.host import read_host_facts
from swarmd.engineapi.listenertls import TcpListen
from swarmd.engineapi.server import APIServer

__all__ = [
    "APIServer",
    "Backend",
    "EngineAPI",
    "HostFacts",
    "InitRequest",
    "JoinRequest",
    "LocalState",
    "HTTPError",
    "TcpListen",
    "read_host_facts",
]
