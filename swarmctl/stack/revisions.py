"""The calls for a stack's revisions, which only swarmd has. See docs/design/releases.md."""

from __future__ import annotations

import base64
import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from urllib.parse import quote

from swarmctl.client import Client
from swarmctl.errors import ApiError, CliError
from swarmctl.output import warn
from swarmd.stackplan.diff import Json
from swarmd.stackplan.steps import Step

POLL_SECONDS = 0.3
RENEW_SECONDS = 3.0  # the leader ends a lock that is not renewed for 15 seconds
LOCK_WAIT_SECONDS = 300.0
OUTCOME_WAIT_SECONDS = 10.0
NEEDS_SWARMD = "revisions need a swarmd manager, and this manager has none"


def stack_path(stack: str, rest: str = "") -> str:
    """Return the API path `/swarmd/stacks/STACK`, with `rest` appended unquoted."""
    return f"/swarmd/stacks/{quote(stack, safe='')}{rest}"


def is_unknown_path(error: ApiError) -> bool:
    """Whether an error says that the daemon has no revisions, as Docker Engine does."""
    return error.code == 404 or "is not supported for this role" in error.message


def read_history(client: Client, stack: str) -> Json | None:
    """Return the response to `GET /swarmd/stacks/STACK`; None if the daemon has no such path."""
    try:
        return dict(client.get(stack_path(stack)).json())
    except ApiError as error:
        if is_unknown_path(error):
            return None
        raise


def require_history(client: Client, stack: str, command: str) -> Json:
    """Return the result of `read_history`. Raises CliError if the daemon or the stack has none."""
    history = read_history(client, stack)
    if history is None:
        raise CliError(f"cannot run `stack {command}`: {NEEDS_SWARMD}")
    if not history["Revisions"]:
        why = history["Unavailable"] or "each `swarmctl stack deploy` that changes it records one"
        raise CliError(f"stack {stack} has no revisions: {why}")
    return history


def wait_until_unlocked(client: Client, stack: str) -> Json | None:
    """Return the result of `read_history`, once no other deploy is writing. Raises CliError."""
    deadline, is_told = time.monotonic() + LOCK_WAIT_SECONDS, False
    while (history := read_history(client, stack)) and history["Locked"]:
        if history["Unavailable"]:
            break
        other = "revision {Number}, which {User} is writing".format(**history["Revisions"][-1])
        if time.monotonic() > deadline:
            raise CliError(f"stack {stack} is still locked by {other}")
        if not is_told:
            warn(f"Waiting for {other}. If that command has died, this takes 15 seconds")
            is_told = True
        time.sleep(POLL_SECONDS)
    return history


def wait_for_outcome(client: Client, stack: str, number: int) -> Json | None:
    """Return the result of `read_history`, after a short wait for the leader to judge `number`."""
    deadline = time.monotonic() + OUTCOME_WAIT_SECONDS
    while True:
        history = read_history(client, stack)
        is_open = history and (history["Revision"], history["Outcome"]) == (number, "deploying")
        if not is_open or time.monotonic() > deadline:
            return history
        time.sleep(POLL_SECONDS)


def remove(client: Client, stack: str) -> None:
    """Remove a stack's revisions, if it has any. Raises ApiError."""
    if (read_history(client, stack) or {}).get("Revisions"):
        client.delete(stack_path(stack, "/revisions"))


def submit(client: Client, stack: str, steps: Sequence[Step], **request: object) -> Json:
    """Let the manager try `steps`, and unless `DryRun` is set, begin a revision for them."""
    body = {"Steps": [_without_data(step) for step in steps], **request}
    return dict(client.post(stack_path(stack, "/deploy"), body).json())


def _without_data(step: Step) -> Json:
    """The checks need only the size of a secret or config, unless it is a template."""
    spec = dict(step.spec)
    if "Data" in spec and (step.action == "update" or not spec.get("Templating")):
        size = len(base64.b64decode(spec.pop("Data")))
        spec["DataBytes"] = size if step.action == "create" else 0
    return {"Action": step.action, "Kind": step.kind, "Name": step.name, "Spec": spec}


class Lock:
    """The right of one revision to write to its stack. With the number 0 it does nothing."""

    def __init__(self, stack: str, number: int) -> None:
        self._path, self._number = stack_path(stack, "/lock"), number
        self._renewed_at, self._mutex = time.time(), threading.Lock()

    def keep(self, client: Client) -> None:
        """Call this before each write. Raises ApiError if the lock has ended meanwhile."""
        with self._mutex:
            now = time.time()  # the monotonic clock stands still while a laptop sleeps
            if self._number and abs(now - self._renewed_at) >= RENEW_SECONDS:
                client.post(self._path, {"Revision": self._number})
                self._renewed_at = now

    def release(self, client: Client) -> None:
        """End the lock. If that fails, the leader ends it a little later."""
        if self._number:
            with suppress(CliError), closing(client.clone()) as own:  # `client` may be mid-call
                own.post(self._path, {"Revision": self._number, "Release": True})
