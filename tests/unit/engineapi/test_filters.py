"""List filters in both JSON forms, look-ups, and times in queries."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.base.errors import FailedPrecondition, NotFound, SwarmError
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.filters import (
    CONFIG_KEYS,
    SECRET_KEYS,
    NetworkFilter,
    node_filters,
    parse_filters,
    stored_filters,
    task_filters,
)
from swarmd.engineapi.lookups import NETWORK, NODE, find
from swarmd.engineapi.timestamps import time_nanos, unix_nanos
from swarmd.transport.http.filters import Filters
from tests.wire.rest_kit import FakeControl


@pytest.mark.parametrize(
    "text",
    ['{"role":{"manager":true},"id":{"a":true,"b":true}}', '{"role":["manager"],"id":["a","b"]}'],
)
def test_both_json_forms_mean_the_same(text: str) -> None:
    filters = node_filters(Filters.parse(text))
    assert list(filters.id_prefixes) == ["a", "b"]
    assert list(filters.roles) == [api.NodeRole.MANAGER]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("x", "invalid character 'x' looking for beginning of value"),
        ("é", "invalid character 'Ã' looking for beginning of value"),
        ("[", "unexpected end of JSON input"),
        ('{"a":["b"]} z', "invalid character 'z' after top-level value"),
        ("[]", "cannot unmarshal array into Go value of type map[string]map[string]bool"),
        ('"s"', "cannot unmarshal string into Go value of type map[string]map[string]bool"),
        ('{"a":1}', "cannot unmarshal number into Go value of type map[string]bool"),
        ('{"a":[1]}', "cannot unmarshal array into Go value of type map[string]bool"),
        ('{"a":{"b":1}}', "cannot unmarshal number into Go value of type bool"),
        ("[" * 100_000, "exceeded max depth"),
    ],
)
def test_junk_is_refused_as_the_clients_time_did(text: str, why: str) -> None:
    for status in (400, 500):
        with pytest.raises(HTTPError) as caught:
            parse_filters(text, old_status=status)
        assert caught.value.status == status
        assert caught.value.message.removeprefix("json: ") == why
    with pytest.raises(HTTPError) as caught:
        parse_filters(text)
    assert (caught.value.status, caught.value.message) == (400, "invalid filter")
    assert len(Filters.parse("")) == len(Filters.parse("null")) == 0


def test_null_is_an_empty_value_or_a_flag() -> None:
    assert Filters.parse('{"name":[null,"a"]}').get("name") == ["", "a"]
    assert Filters.parse('{"name":{"a":null}}').get("name") == ["a"]


def test_unknown_keys_are_named() -> None:
    stored = (partial(stored_filters, keys=keys) for keys in (SECRET_KEYS, CONFIG_KEYS))
    for convert in (node_filters, *stored, NetworkFilter):
        with pytest.raises(HTTPError) as caught:
            convert(Filters({"foo": ["x"]}))
        assert (caught.value.status, caught.value.message) == (400, "Invalid filter 'foo'")


def test_node_filters_carry_every_key() -> None:
    filters = node_filters(
        Filters(
            {
                "name": ["se"],
                "label": ["a=1", "b"],
                "node.label": ["zone=b"],
                "membership": ["accepted"],
                "role": ["Worker"],
            }
        )
    )
    assert list(filters.name_prefixes) == ["se"]
    assert dict(filters.labels) == {"a": "1", "b": ""}
    assert dict(filters.node_labels) == {"zone": "b"}
    assert list(filters.memberships) == [api.NodeSpec.Membership.ACCEPTED]
    assert list(filters.roles) == [api.NodeRole.WORKER]


@pytest.mark.parametrize(
    ("convert", "key", "text"),
    [
        (node_filters, "role", "Invalid role filter: 'foo'"),
        (node_filters, "membership", "Invalid membership filter: 'foo'"),
        (task_filters, "desired-state", "Invalid desired-state filter: 'foo'"),
    ],
)
def test_unknown_words_are_500(convert: Any, key: str, text: str) -> None:
    with pytest.raises(HTTPError) as caught:
        convert(Filters({key: ["foo"]}))
    assert (caught.value.status, caught.value.message) == (500, text)
    convert(Filters({key: [""]}))


def test_task_and_secret_filters() -> None:
    tasks = task_filters(Filters({"_up-to-date": ["true"], "desired-state": ["running"]}))
    assert tasks.up_to_date and list(tasks.desired_states) == [api.TaskState.RUNNING]
    secrets = stored_filters(Filters({"names": ["exact"], "name": ["pre"]}), SECRET_KEYS)
    assert (secrets["names"], secrets["name_prefixes"]) == (["exact"], ["pre"])


def a_network(name: str, driver: str = "overlay", **labels: str) -> api.Network:
    """Return an allocated network."""
    network = api.Network(id="abc" + name)
    network.spec.annotations.name = name
    network.spec.annotations.labels.update(labels)
    network.driver_state.name = driver
    return network


@pytest.mark.parametrize(
    ("filters", "names"),
    [
        ({}, ["net1", "ingress", "host"]),
        ({"name": ["net"]}, ["net1"]),
        ({"name": ["^n.t1$", "["]}, ["net1"]),
        ({"id": ["abcnet1"]}, ["net1"]),
        ({"driver": ["host"]}, ["host"]),
        ({"scope": ["local"]}, []),
        ({"scope": ["swarm"]}, ["net1", "ingress", "host"]),
        ({"label": ["l=1"]}, ["net1"]),
        ({"label": ["l=2"]}, []),
        ({"label": ["l"]}, ["net1"]),
        ({"type": ["builtin"]}, ["host"]),
        ({"type": ["custom"]}, ["net1", "ingress"]),
        ({"dangling": ["true"]}, ["net1", "ingress"]),
        ({"dangling": ["0"]}, ["host"]),
        ({"name": ["net"], "label": ["x"]}, []),
    ],
)
def test_network_filters(filters: dict[str, list[str]], names: list[str]) -> None:
    networks = [a_network("net1", l="1"), a_network("ingress"), a_network("host", "host")]
    wanted = NetworkFilter(Filters(filters))
    assert [n.spec.annotations.name for n in networks if wanted.includes(n)] == names


@pytest.mark.parametrize(
    ("filters", "status"),
    [({"dangling": ["true", "false"]}, 400), ({"dangling": ["x"]}, 400), ({"type": ["x"]}, 500)],
)
def test_bad_network_filter_values(filters: dict[str, list[str]], status: int) -> None:
    with pytest.raises(HTTPError) as caught:
        NetworkFilter(Filters(filters))
    assert caught.value.status == status


async def test_the_exact_id_wins() -> None:
    control = FakeControl()
    control.responses["Control/GetNode"] = api.GetNodeResponse(node=api.Node(id="x"))
    assert (await find(ControlClient(control, None), NODE, "x")).id == "x"
    assert [method for method, _ in control.calls] == ["Control/GetNode"]


async def test_a_host_name_means_the_node_that_is_not_down() -> None:
    control = FakeControl()
    nodes = [api.Node(id=id) for id in ("left", "joined", "twin")]
    nodes[0].status.state = api.NodeStatus.State.DOWN
    control.responses["Control/ListNodes"] = api.ListNodesResponse(nodes=nodes[:1])
    assert (await find(ControlClient(control, None), NODE, "host")).id == "left"
    control.responses["Control/ListNodes"] = api.ListNodesResponse(nodes=nodes[:2])
    assert (await find(ControlClient(control, None), NODE, "host")).id == "joined"
    with pytest.raises(HTTPError, match="ambiguous"):
        await find(ControlClient(control, None), NODE, "host", strict=True)
    control.responses["Control/ListNodes"] = api.ListNodesResponse(nodes=nodes)
    with pytest.raises(HTTPError, match="ambiguous"):
        await find(ControlClient(control, None), NODE, "host")


async def test_then_the_name_then_the_prefix() -> None:
    control = FakeControl()

    def listed(request: api.ListNodesRequest) -> api.ListNodesResponse:
        if list(request.filters.names) == ["se1"]:
            return api.ListNodesResponse(nodes=[api.Node(id="by-name")])
        if list(request.filters.id_prefixes) == ["by-p"]:
            return api.ListNodesResponse(nodes=[api.Node(id="by-prefix")])
        if list(request.filters.id_prefixes) == ["by"]:
            return api.ListNodesResponse(nodes=[api.Node(id="1"), api.Node(id="2")])
        return api.ListNodesResponse()

    control.responses["Control/ListNodes"] = listed
    assert (await find(ControlClient(control, None), NODE, "se1")).id == "by-name"
    assert (await find(ControlClient(control, None), NODE, "by-p")).id == "by-prefix"
    with pytest.raises(HTTPError) as caught:
        await find(ControlClient(control, None), NODE, "by")
    assert caught.value.message == "node by is ambiguous (2 matches found)"
    assert caught.value.status == 400
    with pytest.raises(HTTPError) as caught:
        await find(ControlClient(control, None), NODE, "nosuch")
    assert (caught.value.status, caught.value.message) == (404, "node nosuch not found")


async def test_the_last_lists_error_is_the_response() -> None:
    control = FakeControl()
    control.responses["Control/ListNetworks"] = SwarmError("no leader")
    with pytest.raises(SwarmError, match="no leader"):
        await find(ControlClient(control, None), NETWORK, "x")
    control.responses["Control/GetNetwork"] = FailedPrecondition("odd")
    control.responses["Control/ListNetworks"] = NotFound("gone")
    with pytest.raises(NotFound, match="gone"):
        await find(ControlClient(control, None), NETWORK, "x")


@pytest.mark.parametrize(
    ("text", "nanos"),
    [
        ("1795278386", 1795278386_000000000),
        ("1795278386.5", 1795278386_500000000),
        ("1795278386.085438649", 1795278386_085438649),
        ("1.0000000019", 1_000000001),
        ("+1", 1_000000000),
        ("-5", -5_000000000),
    ],
)
def test_unix_times(text: str, nanos: int) -> None:
    assert unix_nanos(text) == nanos


@pytest.mark.parametrize("text", ["x", "1.x", "", "1.5.5", "++1", "1." + "1" * 21])
def test_bad_unix_times(text: str) -> None:
    with pytest.raises(ValueError, match="invalid timestamp"):
        unix_nanos(text)


def test_until_is_a_duration_a_date_or_a_unix_time() -> None:
    now = 1_700_000_000.0
    assert time_nanos("1h30m", now) == int((now - 5400) * 1e9)
    assert time_nanos("2023-11-14T22:13:20Z", now) == int(now * 1e9)
    assert time_nanos("2023-11-14", now) == 1699920000 * 10**9
    assert time_nanos("10", now) == 10 * 10**9
    assert time_nanos("0", now) == 0
    with pytest.raises(ValueError, match="invalid"):
        time_nanos("soon", now)


@given(st.dictionaries(st.text(max_size=5), st.lists(st.text(max_size=5), max_size=4), max_size=4))
def test_parse_keeps_every_value_once(values: dict[str, list[str]]) -> None:
    import json

    as_list = Filters.parse(json.dumps(values))
    as_map = Filters.parse(json.dumps({k: dict.fromkeys(v, True) for k, v in values.items()}))
    for key, items in values.items():
        assert as_list.get(key) == as_map.get(key) == list(dict.fromkeys(items))
