"""Which containers keep a node from sending a volume in a move."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from swarmd import api
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.volumes.volumedata import VolumeData


@pytest.mark.parametrize(
    ("state", "is_refused"),
    [("running", True), ("paused", True), ("exited", False), ("removing", False)],
)
async def test_only_a_container_with_processes_is_a_writer(
    tmp_path: Path, state: str, is_refused: bool
) -> None:
    responses = {
        "/volumes/data": {"Name": "data", "Driver": "local"},
        "/containers/json": [{"Id": "1", "Names": ["/db.1"], "State": state}],
        "/containers/1/json": {"Mounts": [{"Name": "data", "RW": True}]},
    }
    engine = Mock()
    engine.calls().get = AsyncMock(side_effect=lambda path, **query: responses[path])
    send = api.VolumeOperation(action="SEND", volume="data", transfer_id="move", is_final=True)
    publish = AsyncMock(side_effect=TaskFailed("it has begun"))
    with pytest.raises(TaskFailed, match="can write" if is_refused else "it has begun"):
        await VolumeData(engine, Mock(), tmp_path, tmp_path).operate(send, AsyncMock(), publish)
