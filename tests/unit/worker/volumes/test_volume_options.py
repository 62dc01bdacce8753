"""What a node asks of its engine for a named volume, and which existing volumes it accepts."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarmd import api
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.volumes.volumes import create_volumes

NFS = {"type": "nfs", "o": "addr=10.0.0.1,rw", "device": ":/x"}
BIND = {"type": "none", "o": "bind", "device": "/srv/x"}


def mounting(**options: Any) -> api.ContainerSpec:
    spec = api.ContainerSpec()
    spec.mounts.add(type="VOLUME", source="v", target="/v", volume_options=options)
    return spec


@pytest.mark.parametrize(
    ("wanted", "found", "is_refused"),
    [
        (NFS, NFS | {"o": "rw,addr=10.0.0.1"}, False),
        (NFS, NFS | {"device": ":/x/"}, False),
        (BIND, BIND | {"device": "/srv/x/"}, False),
        (BIND | {"o": "bind,noquota"}, BIND, False),
        (NFS, None, True),
        (NFS, NFS | {"device": ":/y"}, True),
        (NFS, NFS | {"o": "rw,addr=10.0.0.2"}, True),
        (BIND | {"o": "ro,rw"}, BIND | {"o": "rw,ro"}, True),
        (BIND | {"o": "exec,noexec"}, BIND | {"o": "noexec,exec"}, True),
    ],
)
async def test_existing_volume_must_have_equivalent_options(
    wanted: dict[str, str], found: dict[str, str] | None, is_refused: bool
) -> None:
    engine = AsyncMock()
    engine.post.return_value = {"Driver": "local", "Options": found}
    with pytest.raises(TaskFailed, match="other options") if is_refused else nullcontext():
        await create_volumes(engine, mounting(driver_config={"options": wanted}))
    engine.post.assert_awaited_once()


async def test_label_that_turns_binding_off_is_not_stored_in_the_volume() -> None:
    engine, labels = AsyncMock(), {"swarmd.volume-binding": "off", "team": "shop"}
    engine.post.return_value = {}
    await create_volumes(engine, mounting(labels=labels, driver_config={"name": "local"}))
    assert engine.post.await_args.args[1]["Labels"] == {"team": "shop"}
