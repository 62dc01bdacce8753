"""Cron expressions: the times that they name, and the errors for those that name none."""

from __future__ import annotations

from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.base.cron import parse_cron

BERLIN = "Europe/Berlin"


@pytest.mark.parametrize(
    ("expression", "zone", "after", "expected"),
    [
        ("0 3 * * *", "UTC", "2027-01-01T02:59:59.9Z", "2027-01-01T03:00Z"),
        ("0 3 * * *", "UTC", "2027-01-01T03:00Z", "2027-01-02T03:00Z"),
        ("0 3 * * *", BERLIN, "2027-07-01T00:00Z", "2027-07-01T01:00Z"),
        ("@weekly", "Asia/Kolkata", "2027-01-01T00:00Z", "2027-01-03T00:00+05:30"),
        ("*/20 * * * * *", "UTC", "2027-01-01T00:00:20Z", "2027-01-01T00:00:40Z"),
        ("0 0 29 2 *", "UTC", "2027-01-01T00:00Z", "2028-02-29T00:00Z"),
        # 02:30 does not exist on 28 March, and exists twice on 31 October.
        ("30 2 * * *", BERLIN, "2027-03-28T00:00+01:00", "2027-03-28T03:00+02:00"),
        ("30 2 * * *", BERLIN, "2027-10-31T00:00+02:00", "2027-10-31T02:30+02:00"),
        ("30 2 * * *", BERLIN, "2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"),
        ("30 2 * * *", BERLIN, "2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
        ("5 30 2 * * *", BERLIN, "2027-10-31T02:30:05+02:00", "2027-11-01T02:30:05+01:00"),
        ("30 * * * *", BERLIN, "2027-10-31T02:30+02:00", "2027-10-31T02:30+01:00"),
    ],
)
def test_next_time(expression: str, zone: str, after: str, expected: str) -> None:
    found = parse_cron(expression, zone).next_after(datetime.fromisoformat(after).timestamp())
    assert found == datetime.fromisoformat(expected).timestamp()


@pytest.mark.parametrize(
    "expression",
    ["", "nightly", "0 3 * *", "61 * * * *", "0 0 31 2 *", "0 0 */30 2 1#3", "@reboot", "1" * 5000],
    ids=lambda text: text[:20],
)
def test_bad_expression_is_refused_with_a_right_one(expression: str) -> None:
    with pytest.raises(ValueError, match=r'invalid schedule .*"0 3 \* \* \*"'):
        parse_cron(expression)


def test_an_hour_that_the_zone_always_skips_is_refused() -> None:
    with pytest.raises(ValueError, match="it matches no date"):
        parse_cron("* 2 8-14 3 */7", "America/New_York")


@pytest.mark.parametrize(
    ("zone", "shown"),
    [
        ("america/new york", "America/New_York"),
        ("Tokyo", "Asia/Tokyo"),
        ("utc", "UTC"),
        *((zone, BERLIN) for zone in ("", "+02:00", "localtime", "../../etc/passwd", "\0")),
    ],
)
def test_bad_zone_is_refused_with_a_right_one(zone: str, shown: str) -> None:
    with pytest.raises(ValueError, match=f'unknown time zone .*"{shown}"'):
        parse_cron("0 3 * * *", zone)


@given(st.lists(st.text("0123*/,-L#W", min_size=1, max_size=4) | st.just("*"), max_size=6))
def test_any_text_is_refused_or_has_a_next_time(fields: list[str]) -> None:
    try:
        cron = parse_cron(" ".join(fields), BERLIN)
    except ValueError:
        return
    assert cron.next_after(1.8e9) > 1.8e9
