"""Which addresses have to wait at the manager port."""

from __future__ import annotations

from swarmd.base import newcomers
from swarmd.base.newcomers import (
    CONNECTION_SECONDS,
    DELAY_SECONDS,
    Newcomers,
    connections_burst,
)
from swarmd.rpc.crowd import StrangerWork, connection_work

STRANGER, NODE = "192.0.2.1", "192.0.2.2"


def flooded() -> Newcomers:
    """Return the state after one address has reached its limit at second 0."""
    found = Newcomers()
    changes = [found.connected(STRANGER, 0.0) for _ in range(connections_burst + 10)]
    assert changes.count(True) == 1
    return found


def test_only_the_address_that_connects_too_often_waits() -> None:
    found = flooded()
    assert not found.connected(NODE, 0.0)
    assert list(found.delayed) == [STRANGER]


def test_it_waits_as_long_as_it_goes_on() -> None:
    found = flooded()
    for second in range(0, 600, 4):
        for _ in range(50):
            assert not found.connected(STRANGER, float(second))
    assert list(found.delayed) == [STRANGER]
    calm = 596 + DELAY_SECONDS
    assert found.connected(STRANGER, calm)
    assert not found.delayed


def test_a_certificate_pays_for_joining() -> None:
    """A thousand nodes at one address join one after the other, and none waits."""
    found = Newcomers()
    for _ in range(1000):
        assert not any(found.connected(NODE, 0.0) for _ in range(3))
        assert not found.proved(NODE, 0.0)


def test_a_certificate_ends_the_delay_of_its_address() -> None:
    found = flooded()
    assert found.proved(STRANGER, 0.0)
    assert not found.delayed
    assert [found.connected(STRANGER, 0.0) for _ in range(3)] == [False, False, True]


def test_slow_clients_never_wait() -> None:
    found = Newcomers()
    assert not any(found.connected(NODE, n * CONNECTION_SECONDS) for n in range(1000))


def test_the_number_of_delayed_addresses_is_limited() -> None:
    found = Newcomers()
    for number in range(newcomers.delayed_max + 3):
        for _ in range(connections_burst):
            found.connected(f"192.0.{number >> 8}.{number & 255}", 0.0)
    assert len(found.delayed) == newcomers.delayed_max
    assert "192.0.0.2" not in found.delayed


def test_much_work_on_one_connection_counts_like_many() -> None:
    allowed = iter([True] * 3 + [False])
    work = StrangerWork(lambda: next(allowed))
    done = 0
    while work.spend(0.0):
        done += 1
    assert done == 4 * connection_work
    assert next(allowed, None) is None


def test_one_large_piece_of_work_is_counted_in_full() -> None:
    counted = []
    work = StrangerWork(lambda: not counted.append(1))
    assert work.spend(0.0, 10 * connection_work)
    assert len(counted) == 9
