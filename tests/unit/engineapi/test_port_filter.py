"""`docker ps --filter publish=` and `expose=`."""

from __future__ import annotations

import json

import pytest

from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.filters import PortFilter, parse_filters

PORTS = [{"PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"}, {"PrivatePort": 53, "Type": "udp"}]


def port_filter(**values: str) -> PortFilter:
    return PortFilter(parse_filters(json.dumps({key: {values[key]: True} for key in values})))


@pytest.mark.parametrize(
    ("values", "included"),
    [
        ({}, True),
        ({"publish": "8080"}, True),
        ({"publish": "8000-8080/tcp"}, True),
        ({"publish": "80"}, False),
        ({"expose": "53"}, False),
        ({"expose": "53/udp"}, True),
        ({"expose": "80", "publish": "1"}, True),
    ],
)
def test_one_matching_port_includes_a_container(values: dict[str, str], included: bool) -> None:
    assert port_filter(**values).includes({"Ports": PORTS}) is included


@pytest.mark.parametrize("value", ["", "http", "8080:80", "9-8", "65536"])
def test_an_invalid_port_is_refused(value: str) -> None:
    with pytest.raises(HTTPError, match="invalid filter"):
        port_filter(publish=value)
