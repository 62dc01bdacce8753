"""The test of the ports after a join gives the same result on a slow host as on a fast one."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass
from typing import cast

import pytest

from swarmd.dataplane.check.check import NetworkCheck, check_ports
from swarmd.dataplane.protocol import Finding
from tests.harness.virtual import run_virtual

CLOSED = Finding("fault", "no packet comes back")


@dataclass
class Tunnel:
    """Stands in for `NetworkCheck`. The times are seconds after the join."""

    known_at: float = math.inf
    open_at: float = math.inf
    has_other_end: bool = True
    joined_at: float = 0

    def elapsed(self) -> float:
        return asyncio.get_running_loop().time() - self.joined_at

    def expects_tunnel(self) -> bool:
        return self.has_other_end

    async def ports(self) -> tuple[list[Finding], bool]:
        now = self.elapsed()
        return [CLOSED] if self.known_at <= now < self.open_at else [], self.known_at <= now


@pytest.mark.parametrize(
    ("tunnel", "faults", "seconds"),
    [
        pytest.param(Tunnel(known_at=0, open_at=0), [], 0, id="open"),
        pytest.param(Tunnel(known_at=0), [CLOSED], 5, id="closed"),
        pytest.param(Tunnel(known_at=10, open_at=12), [], 12, id="slow and open"),
        pytest.param(Tunnel(known_at=10), [CLOSED], 15, id="slow and closed"),
        pytest.param(Tunnel(has_other_end=False), [], 3, id="no other engine"),
        pytest.param(Tunnel(), [], 30, id="no records"),
    ],
)
def test_result_and_duration(tunnel: Tunnel, faults: list[Finding], seconds: float) -> None:
    async def join() -> None:
        tunnel.joined_at = asyncio.get_running_loop().time()
        assert await check_ports(lambda: cast(NetworkCheck, tunnel)) == faults
        assert tunnel.elapsed() == pytest.approx(seconds, abs=0.5)

    run_virtual(join())
