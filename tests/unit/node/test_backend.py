"""What the REST API shows while a node starts or changes: whether there is a manager."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarmd.base.errors import InvalidArgument, SwarmError
from swarmd.daemon.backend import NodeBackend
from swarmd.engineapi import HTTPError, JoinRequest, texts
from swarmd.engineapi.context import why_no_manager
from swarmd.engineapi.errors import status_and_message
from swarmd.node.statedir import NodeSettings, StateError
from swarmd.node.swarmstate import LocalNodeState


def node(
    local_state: LocalNodeState,
    *,
    is_manager: bool,
    alive: bool,
    manager: bool,
    expired: bool = False,
    early: bool = False,
) -> Any:
    """Return a node in a given state.

    `alive` says whether its runtime is running, `manager` whether that has a manager.
    """
    address = SimpleNamespace(known="", error="")
    running = SimpleNamespace(
        address=address, ready=asyncio.Event(), failing_loops=list, handshake_warning=str
    )
    runtime = SimpleNamespace(
        manager=running if manager else None,
        identity=SimpleNamespace(node_id="id"),
        managers=list,
        certificate=SimpleNamespace(expired=expired, early=early),
        host=SimpleNamespace(rejection="", removed=False),
    )
    return SimpleNamespace(
        local_state=local_state,
        error="",
        warning="",
        handshake_error="",
        former_tasks=None,
        settings=NodeSettings(),
        is_manager=is_manager,
        runtime=runtime if alive else None,
    )


@pytest.mark.parametrize(
    ("local_state", "is_manager", "alive", "manager", "text"),
    [
        (LocalNodeState.PENDING, True, False, False, texts.MANAGER_PREPARING),
        (LocalNodeState.PENDING, True, True, False, texts.MANAGER_PREPARING),
        (LocalNodeState.PENDING, True, True, True, texts.MANAGER_PREPARING),
        (LocalNodeState.ERROR, True, False, False, texts.MANAGER_PREPARING),
        (LocalNodeState.ERROR, True, True, False, texts.MANAGER_PREPARING),
        (LocalNodeState.ACTIVE, True, True, True, texts.MANAGER_PREPARING),
        # Just promoted: it still works as a worker.
        (LocalNodeState.ACTIVE, True, True, False, texts.WORKER_MANAGER_CALL),
        (LocalNodeState.ACTIVE, False, True, False, texts.WORKER_MANAGER_CALL),
        (LocalNodeState.LOCKED, True, False, False, texts.LOCKED),
        (LocalNodeState.INACTIVE, False, False, False, texts.NOT_IN_SWARM_MANAGER_CALL),
    ],
)
def test_what_is_said_of_manager_calls(
    local_state: LocalNodeState, is_manager: bool, alive: bool, manager: bool, text: str
) -> None:
    made = node(local_state, is_manager=is_manager, alive=alive, manager=manager)
    local = NodeBackend(made).local()
    assert not local.control_available
    assert why_no_manager(local).message == text


@pytest.mark.parametrize(
    ("local_state", "manager", "told"),
    [
        (LocalNodeState.PENDING, False, True),
        (LocalNodeState.ACTIVE, False, False),  # it expired in use: the session continues for now
        (LocalNodeState.PENDING, True, False),  # a single manager renews its own certificate
    ],
)
def test_a_node_that_slept_through_its_certificate_says_so(
    local_state: LocalNodeState, manager: bool, told: bool
) -> None:
    made = node(local_state, is_manager=manager, alive=True, manager=manager, expired=True)
    local = NodeBackend(made).local()
    assert local.certificates_expired is told
    assert (local.state, local.error) == (
        ("error", texts.CERTIFICATES_EXPIRED) if told else (local_state.value, "")
    )
    if told:
        assert why_no_manager(local).message == texts.CERTIFICATES_EXPIRED


@pytest.mark.parametrize("local_state", [LocalNodeState.PENDING, LocalNodeState.ACTIVE])
def test_a_certificate_that_begins_in_the_future_is_told(local_state: LocalNodeState) -> None:
    made = node(local_state, is_manager=False, alive=True, manager=False, early=True)
    local = NodeBackend(made).local()
    assert (local.state, local.error) == (local_state.value, texts.CERTIFICATE_EARLY)


@pytest.mark.parametrize(
    ("error", "answered"),
    [
        (StateError("the disk is full"), (500, "the disk is full")),
        (InvalidArgument("no"), (400, "rpc error: code = InvalidArgument desc = no")),
        (InvalidArgument("join token expired at noon"), (400, "join token expired at noon")),
    ],
)
async def test_only_what_a_manager_said_of_a_join_is_called_an_rpc_error(
    error: SwarmError, answered: tuple[int, str]
) -> None:
    async def join(options: object) -> None:
        raise error

    backend = NodeBackend(cast(Any, SimpleNamespace(join=join)))
    request = JoinRequest("0.0.0.0:2377", "", "127.0.0.1:2377", "token", "", "drain")
    with pytest.raises((HTTPError, SwarmError)) as caught:
        await backend.join(request)
    assert status_and_message(caught.value) == answered


def test_info_names_the_control_loops_that_keep_failing() -> None:
    leader = node(LocalNodeState.ACTIVE, is_manager=True, alive=True, manager=True)
    backend = NodeBackend(leader)
    assert backend.local().warning == ""
    leader.runtime.manager.failing_loops = lambda: ["scheduler"]
    assert "keep failing: scheduler;" in backend.local().warning
