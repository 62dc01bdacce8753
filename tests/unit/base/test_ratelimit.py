"""The token bucket, and the keys under which addresses are limited."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.base.ratelimit import TokenBucket
from swarmd.transport.connections.limits import network_of


def test_tokens_run_out_and_come_back() -> None:
    bucket = TokenBucket(burst=2, per_second=0.1)
    assert [bucket.take(0.0, "a") for _ in range(3)] == [True, True, False]
    assert bucket.wait_seconds(0.0, "a") == 10.0
    assert bucket.wait_seconds(4.0, "a") == pytest.approx(6.0)
    assert bucket.wait_seconds(10.0, "a") == 0.0
    assert bucket.wait_seconds(0.0, "b") == 0.0


def test_a_debt_is_paid_before_the_next_token() -> None:
    bucket = TokenBucket(burst=10, per_second=1)
    assert bucket.take(0.0, amount=30)
    assert not bucket.take(20.5)
    assert bucket.take(21.0)


def test_only_the_keys_used_last_are_remembered() -> None:
    bucket = TokenBucket(burst=1, per_second=1, keys_max=2)
    assert all(bucket.take(0.0, key) for key in "abc")
    bucket.forget("c")
    assert [bucket.wait_seconds(0.0, key) for key in "abc"] == [0.0, 1.0, 0.0]


@given(st.lists(st.floats(0, 100), max_size=40))
def test_no_more_is_given_than_the_rate(pauses: list[float]) -> None:
    bucket, now, taken = TokenBucket(burst=3, per_second=0.1), 0.0, 0
    for pause in pauses:
        now += pause
        taken += bucket.take(now)
    assert taken <= 3 + now / 10.0 + 1e-6


@pytest.mark.parametrize(
    ("one", "other", "shared"),
    [
        ("1.2.3.4", "4.3.2.1", False),
        ("1.2.3.4", "::ffff:1.2.3.4", True),
        ("2001:db8::1", "2001:db8::3", True),
        ("2001:db8::1", "2001:db8:0:1::3", False),
    ],
)
def test_addresses_of_one_customer_share_a_key(one: str, other: str, shared: bool) -> None:
    assert (network_of(one) == network_of(other)) is shared
