"""The engine's options, from its command line and the file that this names."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarmd.worker.networks import engineoptions
from swarmd.worker.networks.engineoptions import EngineOptions, read_options
from swarmd.worker.networks.overlay import MTU_OPTION


def with_mtu(text: str) -> object:
    return {"default-network-opts": {"overlay": {MTU_OPTION: text}}}


@pytest.mark.parametrize(
    ("flags", "config", "expected"),
    [
        ("--config-file FILE", with_mtu("1400"), EngineOptions(1400)),
        ("--config-file=FILE", with_mtu("1400"), EngineOptions(1400)),
        ("--config-file=FILE", with_mtu("large"), EngineOptions()),
        ("--config-file=FILE", with_mtu("-1"), EngineOptions()),
        ("--config-file=FILE", {"iptables": False}, EngineOptions(iptables=False)),
        ("--iptables=false", None, EngineOptions(iptables=False)),
        (f"--default-network-opt overlay={MTU_OPTION}=1300", None, EngineOptions(1300)),
        (f"--default-network-opt=bridge={MTU_OPTION}=1300", None, EngineOptions()),
        ("", with_mtu("1400"), EngineOptions(1400)),
    ],
)
def test_options_come_from_flags_and_the_file(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    flags: str,
    config: object,
    expected: EngineOptions,
) -> None:
    file = tmp_path / "daemon.json"
    monkeypatch.setattr(engineoptions, "DEFAULT_FILE", str(tmp_path / "none" if flags else file))
    file.write_text(json.dumps(config))
    assert read_options(["dockerd", *flags.replace("FILE", str(file)).split()]) == expected


def test_a_file_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    problem = read_options(["dockerd", f"--config-file={tmp_path}/hidden.json"]).problem
    assert f"cannot read the engine's configuration {tmp_path}/hidden.json" in problem
