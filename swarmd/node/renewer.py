"""Renews the node's certificate in time, or when requested.

In time means at a random whole minute between 50 and 80 % of its validity. A requested renewal
begins half a second later, so that the leader can change the role first. If the new certificate
does not have the expected role, another one is requested, with growing pauses. A certificate that
others refuse, because it has expired or is not valid yet, is renewed immediately, with the same
pauses after failures.

See docs/reference/protocol.md#renewal.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable

from msgspec import Struct

from swarmd.base.aio import until
from swarmd.base.backoff import Backoff
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.cluster.ca.certificates import Identity

log = logging.getLogger(__name__)

EARLIEST, LATEST = 0.5, 0.8
SETTLE_SECONDS = 0.5
UNREADABLE_SECONDS = 300.0
RETRY = Backoff(base_seconds=5.0, cap_seconds=3600.0, factor=2.0, step_seconds=5.0)
# Maximum seconds until the wall clock is read again. Timers use the monotonic clock, which does not
# show when the wall clock is set.
RECHECK_SECONDS = 1800.0
# Minimum seconds between two renewals. A CA whose clock is far behind ours issues certificates that
# seem to be due already.
INTERVAL_SECONDS_MIN = 60.0
WAIT_SECONDS_MIN = 0.01  # rounding must not cause a busy loop


def renewal_time(not_before: float, not_after: float, entropy: Entropy) -> float:
    """Return when to renew a certificate with this validity, in Unix seconds.

    This is a random whole minute between 50 and 80 % of the validity, so that nodes which joined
    together do not renew together. It may be in the past.
    """
    minutes = (not_after - not_before) / 60
    first, last = math.floor(minutes * EARLIEST), math.floor(minutes * LATEST)
    chosen = first
    if last - first >= 1:
        chosen = min(first + int(entropy.uniform(0, last - first)), last - 1)
    return not_before + chosen * 60.0


class RenewalResult(Struct, frozen=True):
    """The result of an attempt to renew the certificate: the new identity, or the error."""

    identity: Identity | None
    error: SwarmError | None = None


class Renewer:
    """Renews one node's certificate.

    `current` returns the present identity (None when it cannot be read), `renew` gets and stores a
    new one, and `report` is called with each result that the node must react to.
    """

    def __init__(
        self,
        current: Callable[[], Identity | None],
        renew: Callable[[], Awaitable[Identity]],
        report: Callable[[RenewalResult], None],
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self._current = current
        self._renew = renew
        self._report = report
        self._clock = clock
        self._entropy = entropy
        self._wanted = asyncio.Event()
        self._expected_role = ""
        self._forced = False
        self._failures = 0
        self._earliest = 0.0

    def expect(self, role: str) -> None:
        """Set the role ("swarm-manager", "swarm-worker") that a requested renewal should bring."""
        self._expected_role = role

    def renew_now(self) -> None:
        """Begin a renewal half a second from now, instead of at the planned time."""
        self._wanted.set()

    async def run(self, ready: asyncio.Event) -> None:
        """Renew the certificate whenever that is due or requested, until cancelled.

        Sets `ready` at once.
        """
        ready.set()
        while True:
            if await self._wait():
                self._forced = True
                await asyncio.sleep(SETTLE_SECONDS)
            await self._attempt()

    async def _wait(self) -> bool:
        """Wait until a renewal is due. True if it was requested, False if it was planned."""
        due, before = self._due(), self._clock.now()
        while due > (now := self._clock.now()):
            if now < before - INTERVAL_SECONDS_MIN:  # the clock was set back
                due, before = self._due(), now
                continue
            before = now
            pause = max(min(due - now, RECHECK_SECONDS), WAIT_SECONDS_MIN)
            if await until(self._wanted, pause):
                break
        wanted = self._wanted.is_set()
        self._wanted.clear()
        return wanted

    def _due(self) -> float:
        now = self._clock.now()
        identity = self._current()
        if identity is None:
            self._report(RenewalResult(None, SwarmError("failed to read certificate expiration")))
            return now + UNREADABLE_SECONDS
        # After the clock was set back, `_earliest` is in the far future.
        earliest = min(self._earliest, now + INTERVAL_SECONDS_MIN)
        if not identity.not_before <= now < identity.not_after or self._forced:
            if not self._failures:
                return now if self._forced else max(now, earliest)
            return now + RETRY.delay(self._failures - 1, self._entropy)
        if self._failures:  # overdue: the CA did not answer
            pause = RETRY.delay(self._failures - 1, self._entropy)
            latest = max(identity.not_after, now)
            return min(now + pause, latest)
        planned = renewal_time(identity.not_before, identity.not_after, self._entropy)
        return max(planned, earliest)

    async def _attempt(self) -> None:
        try:
            identity = await self._renew()
        except SwarmError as error:
            self._failures += 1
            log.warning("could not renew the certificate: %s", error)
            self._report(RenewalResult(None, error))
            return
        if self._expected_role and identity.role != self._expected_role:
            self._failures += 1
            log.info(
                "the new certificate is for a %s, not yet a %s", identity.role, self._expected_role
            )
            # A demotion can wait for a quorum for longer than the old certificate is valid.
            if (current := self._current()) is not None and current.role == identity.role:
                self._report(RenewalResult(identity))
            return
        self._forced, self._failures = False, 0
        self._earliest = self._clock.now() + INTERVAL_SECONDS_MIN
        self._report(RenewalResult(identity))
