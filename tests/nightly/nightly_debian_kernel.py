"""Encrypted networks, ipvlan and a stock engine's IPVS, under Debian's kernel in qemu.

The checks are in the `guest_*.py` files beside this one. On a machine whose own kernel has ESP and
IPVS, and which forwards IPv4, pytest can run those directly.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.lab.vm import debian_kernel, run_pytest

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
def kernel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return debian_kernel(tmp_path_factory.mktemp("debian"))


def test_encryption_between_swarmd_nodes(kernel: Path, tmp_path: Path) -> None:
    run_pytest(kernel, tmp_path, "tests/nightly/guest_encryption.py")


def test_balancing_and_encryption_with_a_stock_engine(kernel: Path, tmp_path: Path) -> None:
    run_pytest(kernel, tmp_path, "tests/nightly/guest_stock_engine.py")


def test_ipvlan_network_of_swarm_scope(kernel: Path, tmp_path: Path) -> None:
    run_pytest(kernel, tmp_path, "tests/nightly/guest_ipvlan.py")
