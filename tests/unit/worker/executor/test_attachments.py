"""What `docker run --network` says when its attachment is never assigned."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.http.errors import HTTPError
from swarmd.worker.executor.endpoints import Endpoints
from swarmd.worker.executor.tasknetworks import TaskNetworks
from tests.harness.virtual import run_virtual


class EngineWithoutNetworks:
    def calls(self) -> EngineWithoutNetworks:
        return self

    async def get(self, path: str) -> list[object]:
        return []


async def call_manager(method: str, request: object) -> api.AttachNetworkResponse:
    return api.AttachNetworkResponse(attachment_id="t1")


@pytest.mark.parametrize(
    ("unusable", "cause"), [("apt install conntrack", "apt install conntrack"), ("", "drained")]
)
def test_the_error_names_what_keeps_the_node_from_the_network(unusable: str, cause: str) -> None:
    async def create() -> None:
        endpoints = Endpoints(cast(Any, None), lambda: unusable)
        attacher = TaskNetworks(cast(Any, EngineWithoutNetworks()), endpoints).attachments
        async with Tasks() as tasks:
            tasks.spawn(attacher.run(call_manager), "attachments")
            await asyncio.sleep(0)
            with pytest.raises(HTTPError, match=f"attaching to network failed.*{cause}"):
                async with attacher.creating({"HostConfig": {"NetworkMode": "back"}}):
                    pass

    run_virtual(create())
