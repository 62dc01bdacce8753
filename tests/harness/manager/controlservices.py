"""Functions that create and update services through the Control service, or expect a rejection."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import SwarmError
from tests.harness.manager.controlapi import PEER, ControlHarness, told


async def create(harness: ControlHarness, spec: api.ServiceSpec) -> api.Service:
    request = api.CreateServiceRequest(spec=spec)
    return (await harness.control.create_service(request, PEER)).service


async def refused(harness: ControlHarness, spec: api.ServiceSpec) -> tuple[str, str]:
    before = harness.committer.commits
    with pytest.raises(SwarmError) as caught:
        await create(harness, spec)
    assert harness.committer.commits == before
    return told(caught.value)


def update_of(harness: ControlHarness, id: str) -> api.UpdateServiceRequest:
    stored = harness.there(api.Service, id)
    return api.UpdateServiceRequest(
        service_id=id, service_version=stored.meta.version, spec=stored.spec
    )


async def update(harness: ControlHarness, message: api.UpdateServiceRequest) -> api.Service:
    return (await harness.control.update_service(message, PEER)).service


async def update_refused(
    harness: ControlHarness, message: api.UpdateServiceRequest
) -> tuple[str, str]:
    before = harness.committer.commits
    with pytest.raises(SwarmError) as caught:
        await update(harness, message)
    assert harness.committer.commits == before
    return told(caught.value)


def ports(*entries: api.PortConfig, dnsrr: bool = False) -> dict[str, Any]:
    resolution = api.EndpointSpec.ResolutionMode
    mode = resolution.DNSRR if dnsrr else resolution.VIP
    return {"endpoint": api.EndpointSpec(mode=mode, ports=entries)}
