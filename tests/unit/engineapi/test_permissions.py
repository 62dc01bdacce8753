"""The table of routes: each route has a row, and a request gets the row of its route."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from swarmd.base.clock import SystemClock
from swarmd.engineapi.app import EngineAPI
from swarmd.engineapi.permissions import RULES, Permission, Rule, rule_of


def application() -> web.Application:
    return EngineAPI(Mock(), Mock(), SystemClock()).application()


async def rule_at(method: str, path: str) -> Rule:
    request = make_mocked_request(method, path)
    found = await application().router.resolve(request)
    return rule_of(Mock(method=method, match_info=found))


def test_each_route_has_a_row_and_each_row_a_route() -> None:
    routes = {
        (route.method, route.resource.canonical.removeprefix("/v{version}"))
        for route in application().router.routes()
        if route.resource is not None
    }
    assert routes == set(RULES)


@pytest.mark.parametrize("prefix", ["", "/v1.41"])
async def test_request_gets_the_row_of_its_route(prefix: str) -> None:
    for (method, path), rule in RULES.items():
        concrete = path.replace("{id}", "a/b" if "distribution" in path else "x")
        assert await rule_at(method, prefix + concrete) is rule, path


@pytest.mark.parametrize(
    ("method", "path"),
    [("GET", "/images/json"), ("HEAD", "/services"), ("PUT", "/info"), ("GET", "//services")],
)
async def test_request_without_a_row_is_for_admins(method: str, path: str) -> None:
    assert (await rule_at(method, path)).permission is Permission.ADMIN
