"""Values with secrets do not show them in log lines and tracebacks."""

from __future__ import annotations

import pytest
from msgspec import Struct

from swarmd.base.archive.bundle import Bundle
from swarmd.engineapi.backend import JoinRequest
from swarmd.node.identity import Request
from swarmd.worker.engine.base import Payloads
from swarmd.worker.executor.payloads import File


@pytest.mark.parametrize("kind", [Bundle, File, JoinRequest, Payloads, Request])
def test_no_field_is_shown(kind: type[Struct]) -> None:
    value = kind(**dict.fromkeys(kind.__struct_fields__, "hush"))
    assert "hush" not in f"{value} {value!r}"
