"""Texts in Go's form: durations, times, numbers, quoted strings, addresses, JSON, sizes, ages."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.base.errors import Code, NotFound, error_for
from swarmd.gocompat import hostport, jsontext, strconv
from swarmd.gocompat.durations import parse_duration, show_duration
from swarmd.gocompat.strconv import UINT64_MAX, quote
from swarmd.gocompat.times import ZERO_TIME, parse_time, show_time, show_time_string
from swarmd.gocompat.units import age_text, size_text


@pytest.mark.parametrize(
    ("nanos", "text"),
    [
        (0, "0s"),
        (1, "1ns"),
        (1_500, "1.5µs"),
        (20_000_000, "20ms"),
        (1_500_000_000, "1.5s"),
        (60_000_000_000, "1m0s"),
        (3_661_000_000_001, "1h1m1.000000001s"),
        (-5_000_000_000, "-5s"),
    ],
)
def test_durations_are_written_as_go_writes_them(nanos: int, text: str) -> None:
    assert show_duration(nanos) == text


@given(st.integers(-(2**63) + 1, 2**63 - 1))
def test_durations_come_back(nanos: int) -> None:
    assert parse_duration(show_duration(nanos)) == nanos


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0", 0), ("60s", 60), ("1m30s", 90), ("1.5h", 5400), ("-3s", -3), ("250ms", 0.25)],
)
def test_durations_are_read_as_go_reads_them(text: str, seconds: float) -> None:
    assert parse_duration(text) == seconds * 10**9


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("10", 'missing unit in duration "10"'),
        ("", 'invalid duration ""'),
        ("5x", 'unknown unit "x" in duration "5x"'),
        ("1m 5s", 'unknown unit "m " in duration "1m 5s"'),
        (".s", 'invalid duration ".s"'),
        ("9" * 5000 + "h", f'invalid duration "{"9" * 5000}h"'),
    ],
)
def test_what_is_no_duration_is_refused_in_gos_words(text: str, why: str) -> None:
    with pytest.raises(ValueError) as refused:
        parse_duration(text)
    assert str(refused.value) == f"time: {why}"


@pytest.mark.parametrize(
    ("text", "quoted"),
    [
        ("a", '"a"'),
        ('a"b\\', '"a\\"b\\\\"'),
        ("\n\t\x00\x7f", '"\\n\\t\\x00\\x7f"'),
        ("é日", '"é日"'),
        ("\u200b\U0001f600", '"\\u200b😀"'),
        (b"text/\xc3\xa9\xff", '"text/é\\xff"'),
    ],
)
def test_quotes_as_in_go(text: str | bytes, quoted: str) -> None:
    assert quote(text) == quoted


def test_whole_numbers_are_read_in_the_limits_given() -> None:
    assert strconv.parse_int("-012") == -12
    assert strconv.parse_int("18446744073709551615", 0, UINT64_MAX) == UINT64_MAX
    literals = {"017": 15, "0x1f": 31, "-0b11": -3, "0o17": 15, "0": 0, "0x_ff": 255, "+7": 7}
    for text, number in literals.items():
        assert strconv.parse_int(text, literal=True) == number


SYNTAX, RANGE = "invalid syntax", "value out of range"


@pytest.mark.parametrize(
    ("read", "text", "why"),
    [
        (strconv.parse_int, "", f'ParseInt: parsing "": {SYNTAX}'),
        (strconv.parse_int, "٣", f'ParseInt: parsing "٣": {SYNTAX}'),
        (strconv.parse_int, "0x1", f'ParseInt: parsing "0x1": {SYNTAX}'),
        (strconv.parse_int, "9" * 5000, f'ParseInt: parsing "{"9" * 5000}": {RANGE}'),
        (lambda text: strconv.parse_int(text, 0, 9), "-1", f'ParseUint: parsing "-1": {SYNTAX}'),
        (lambda text: strconv.parse_int(text, 0, 9), "10", f'ParseUint: parsing "10": {RANGE}'),
        (
            lambda text: strconv.parse_int(text, literal=True),
            "08",
            f'ParseInt: parsing "08": {SYNTAX}',
        ),
        (strconv.parse_bool, "yes", f'ParseBool: parsing "yes": {SYNTAX}'),
        (strconv.parse_float, "1e", f'ParseFloat: parsing "1e": {SYNTAX}'),
    ],
)
def test_numbers_are_refused_in_gos_words(
    read: Callable[[str], object], text: str, why: str
) -> None:
    with pytest.raises(ValueError) as refused:
        read(text)
    assert str(refused.value) == f"strconv.{why}"


@pytest.mark.parametrize(
    ("address", "why"),
    [
        ("", "missing port in address"),
        ("host", "address host: missing port in address"),
        ("[::1]", "address [::1]: missing port in address"),
        ("[::1", "address [::1: missing ']' in address"),
        ("fe80::1:80", "address fe80::1:80: too many colons in address"),
        ("[::1]:80:90", "address [::1]:80:90: too many colons in address"),
        ("a[b:80", "address a[b:80: unexpected '[' in address"),
        ("ab:8]", "address ab:8]: unexpected ']' in address"),
    ],
)
def test_what_is_no_address_is_refused_in_gos_words(address: str, why: str) -> None:
    with pytest.raises(ValueError) as refused:
        hostport.split_host_port(address)
    assert str(refused.value) == why


def test_addresses_are_taken_apart_and_joined() -> None:
    for address, parts in (("h:1", ("h", "1")), ("[::1]:80", ("::1", "80")), (":", ("", ""))):
        assert hostport.split_host_port(address) == parts
        assert hostport.join_host_port(*parts) == address
    assert hostport.split_address("h:00080") == ("h", 80)
    for wrong in ("h:", "h:x", "h:65536", "h:000080", "h:٣", "h:80\n"):
        with pytest.raises(ValueError, match="invalid port"):
            hostport.split_address(wrong)


def test_times_are_exact_to_the_nanosecond() -> None:
    text = "2026-11-21T16:26:26.085438649Z"
    assert parse_time(text) == 1795278386_085438649
    assert show_time(1795278386, 85438649) == text
    assert parse_time("2026-11-21T18:26:26.5+02:00") == 1795278386_500000000
    assert parse_time(ZERO_TIME) == -62135596800 * 10**9
    for wrong in ("", "2026-11-21", "2026-13-21T16:26:26Z", "2026-11-21T16:26:26"):
        assert parse_time(wrong) is None


@pytest.mark.parametrize(
    ("raw", "shown"),
    [
        ("2026-11-21T16:36:31Z", "2026-11-21 16:36:31 +0000 UTC"),
        ("2026-11-21T16:36:31.120Z", "2026-11-21 16:36:31.12 +0000 UTC"),
        ("2026-11-21T16:36:31+02:00", "2026-11-21 16:36:31 +0200 +0200"),
        ("not a time", "not a time"),
    ],
)
def test_times_as_templates_print_them(raw: str, shown: str) -> None:
    assert show_time_string(raw) == shown


def test_json_is_written_as_go_writes_it() -> None:
    text = jsontext.encode({"b": "é<\u2028", "a": [1, None, True]})
    assert text == '{"b":"é<\\u2028","a":[1,null,true]}'
    assert jsontext.escape_html(text) == '{"b":"é\\u003c\\u2028","a":[1,null,true]}'
    spread = '{\n  "a": [\n    1.0,\n    {}\n  ]\n}'
    assert jsontext.indent('{"a":[1.0,{}]}', "  ") == spread
    assert jsontext.compact(spread) == '{"a":[1.0,{}]}'


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [
        (0.9, "Less than a second"),
        (1.9, "1 second"),
        (59.9, "59 seconds"),
        (60, "About a minute"),
        (120, "2 minutes"),
        (59.99 * 60, "59 minutes"),
        (3600, "About an hour"),
        (3600 * 1.6, "2 hours"),
        (3600 * 47, "47 hours"),
        (86400 * 2, "2 days"),
        (86400 * 13, "13 days"),
        (86400 * 14, "2 weeks"),
        (86400 * 60, "2 months"),
        (86400 * 90, "3 months"),
        (86400 * 729, "24 months"),
        (86400 * 731, "2 years"),
    ],
)
def test_ages_for_people(seconds: float, shown: str) -> None:
    assert age_text(seconds) == shown


@pytest.mark.parametrize(
    ("count", "shown"),
    [(0, "0B"), (1023, "1023B"), (1024, "1KiB"), (25276502016, "23.54GiB"), (2**70, "1ZiB")],
)
def test_sizes_for_people(count: int, shown: str) -> None:
    assert size_text(count) == shown


def test_errors_print_as_in_grpc_go() -> None:
    assert NotFound("no x").status_text == "rpc error: code = NotFound desc = no x"
    assert error_for(Code.CANCELLED, "x").status_text == "rpc error: code = Canceled desc = x"


def test_nanoseconds_outside_a_second_are_carried_over() -> None:
    assert show_time(2, -5) == "1970-01-01T00:00:01.999999995Z"
    assert show_time(2, 1_500_000_000) == "1970-01-01T00:00:03.5Z"
