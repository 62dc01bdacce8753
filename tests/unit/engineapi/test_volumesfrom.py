"""What a container inherits by `--volumes-from TASK`."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd.engineapi.volumesfrom import without_own_mounts

OWN = {"Type": "bind", "Source": "/state/t1", "Destination": "/etc/resolv.conf", "RW": True}
TASK = {
    "Mounts": [OWN, {"Type": "volume", "Name": "data", "Destination": "/db", "RW": True}],
    "HostConfig": {"Mounts": [{"Target": "/db/", "VolumeOptions": {"Subpath": "shop"}}]},
}


def inherit(entry: str, **fields: Any) -> dict[str, Any]:
    host = {"VolumesFrom": [entry], **fields}
    return without_own_mounts(host, {entry: TASK}, lambda mount: mount is OWN)


@pytest.mark.parametrize(
    ("entry", "read_only"), [("db", False), ("db:rw", False), ("db:ro", True), ("db:ro,z", True)]
)
def test_a_volume_keeps_its_mode_and_its_subpath(entry: str, read_only: bool) -> None:
    mount = {"Type": "volume", "Source": "data", "Target": "/db", "ReadOnly": read_only}
    options = {"VolumeOptions": {"Subpath": "shop", "NoCopy": True}}
    assert inherit(entry) == {"VolumesFrom": None, "Mounts": [{**mount, **options}]}


def test_a_mount_of_the_request_wins() -> None:
    assert inherit("db", Binds=["other:/db"])["Mounts"] == []


def test_an_unknown_mode_is_left_to_the_engine() -> None:
    assert inherit("db:readonly") == {"VolumesFrom": ["db:readonly"]}
