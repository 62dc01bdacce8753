"""Keeps the address of this manager in the member list correct.

The addresses of members are part of Raft's configuration. A member changes its own by joining again
(`RaftMembership.Join`): the leader dials the new address and, if that works, changes the member
list in one step. A repeated request does no harm. So after any error we compare the member list,
and ask again if necessary.

See docs/reference/protocol.md#members.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from swarmd.base.aio import subscribed, until_true
from swarmd.base.backoff import Backoff
from swarmd.base.entropy import Entropy
from swarmd.base.errors import AlreadyExists, Code, SwarmError, Unavailable
from swarmd.manager.raft.membership.addressrequests import AddressRequests
from swarmd.manager.raft.membership.join import is_final
from swarmd.manager.raft.node import RaftNode

log = logging.getLogger(__name__)

# Maximum seconds for an operator's change of address: enough for one election and one failed
# dial-back.
MOVE_SECONDS = 40.0
# Maximum seconds until a change that the leader has accepted arrives at this member. Then it is
# requested again.
CATCH_UP_SECONDS = 5.0
RETRY_SECONDS = 0.5
RETRY = Backoff(base_seconds=1.0, cap_seconds=60.0)


class AddressTaken(AlreadyExists):
    """An operator wants an address that belongs to another member.

    SwarmKit managers do not check which manager responds there: messages for both would reach only
    one of them.
    """

    def __init__(self, addr: str, node_id: str) -> None:
        super().__init__(
            f"raft: address {addr} belongs to another manager, node {node_id}; "
            "if that one is gone for good, demote it first"
        )


class OwnAddress:
    """Makes sure that the Raft member list has the address `wanted` for this manager.

    `run` it beside the Raft member.
    """

    def __init__(
        self, raft: RaftNode, requests: AddressRequests, entropy: Entropy, wanted: str
    ) -> None:
        """`wanted` is "host:port", or empty if any address that the others have found will do."""
        self._raft = raft
        self._requests = requests
        self._entropy = entropy
        self._wanted = wanted
        self.error = ""
        """Why the member list does not have the wanted address; empty when it has."""
        self._wakeup = asyncio.Event()  # members or the wanted address have changed
        # Held during requests to the leader, which all have a time limit.
        self._lock = asyncio.Lock()

    @property
    def wanted(self) -> str:
        """The address by which the others should know this manager."""
        return self._wanted

    @property
    def known(self) -> str:
        """The address in the member list; empty while this node is not a member."""
        own = self._raft.membership.get(self._raft.id)
        return own.addr if own is not None else ""

    @property
    def settled(self) -> bool:
        """True when this manager does not have to request another address."""
        return not self._wanted or self.known in ("", self._wanted)

    async def run(self) -> None:
        """Whenever the member list has another address than the wanted one, request the change."""
        attempt = 0
        with subscribed(self._raft.subscribe, self._wakeup.set):
            while True:
                self._wakeup.clear()
                if self.settled:
                    attempt, self.error = 0, ""
                    await self._wakeup.wait()
                    continue
                if error := await self._try():
                    self._warn(error, loud=attempt > 0)
                    await asyncio.sleep(RETRY.delay(attempt, self._entropy))
                    attempt += 1

    def _warn(self, reason: str, *, loud: bool) -> None:
        text = f"this manager is still known as {self.known}, not as {self._wanted}: {reason}"
        if not loud:  # just started: there may be no leader yet
            log.info("%s", text)
            return
        if text != self.error:
            log.warning("%s", text)
        self.error = text

    async def _try(self) -> str:
        """Request the wanted address once; return the reason if that failed, else "".

        If `move` is changing the address at the moment, wait for its end.
        """
        async with self._lock:
            if self.settled:
                return ""
            addr, before = self._wanted, self.known
            try:
                await self._ask(addr)
                if await self._shown(addr):
                    log.info("this manager's address is now %s, no longer %s", addr, before)
                    return ""
            except SwarmError as error:
                return error.message
        return "the change was accepted, but has not reached this manager yet"

    async def move(self, addr: str, *, unchecked: bool = False) -> None:
        """Change this manager's address; return when the member list has it.

        If that fails, the manager returns to its old address. The error says why the leader refused
        (it cannot dial `addr`, or another member has it), or why it could not be asked in time.
        `unchecked` lets a sole manager have an address that it cannot dial itself.
        """
        async with self._lock:
            before = self._wanted or self.known
            self._require_unused(addr)
            self._wanted = addr
            try:
                await self._request_with_retries(addr, unchecked=unchecked)
            except BaseException:
                self._wanted = before
                self._wakeup.set()
                raise
        log.info("this manager's address is now %s, no longer %s", addr, before)

    async def _request_with_retries(self, addr: str, *, unchecked: bool) -> None:
        failure: SwarmError = Unavailable("the leader could not be asked in time")
        try:
            async with asyncio.timeout(MOVE_SECONDS):
                while self.known != addr:
                    try:
                        await self._ask(addr, unchecked=unchecked)
                        if await self._shown(addr):
                            return
                    except SwarmError as error:
                        if is_final(error):
                            raise
                        log.info("could not change the address to %s: %s", addr, error)
                        failure = error
                    await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError:
            if self.known != addr:
                raise failure from None

    def _knows_leader(self) -> bool:
        return any(member.leader for member in self._raft.members())

    def _require_unused(self, addr: str) -> None:
        """Refuse an address that another member has.

        Not called when a manager starts: its host then really has the address.
        """
        for member in self._raft.members():
            if member.addr == addr and member.raft_id != self._raft.id:
                raise AddressTaken(addr, member.node_id)

    async def _ask(self, addr: str, *, unchecked: bool = False) -> None:
        """Request the address once. Raises `SwarmError` if no manager accepted the request.

        `unchecked`: see `move`.
        """
        others = [member for member in self._raft.members() if member.raft_id != self._raft.id]
        if others:
            if self._raft.is_leader():
                # As the leader we would dial ourselves, which proves nothing: others must reach the
                # address.
                await self._requests.transfer_leadership()
            # Any manager forwards the request. Ours may not know the leader, because the others
            # cannot reach it.
            others.sort(key=lambda member: (not member.leader, not member.reachable))
            await self._ask_others([member.addr for member in others], addr)
        elif self._raft.is_leader():
            await self._requests.ask_self(addr, unchecked=unchecked)
        else:
            raise Unavailable("this manager does not lead yet")

    async def _ask_others(self, others: Sequence[str], addr: str) -> None:
        """Ask the managers at `others` one after the other, until one reaches the leader.

        Without a leader, all are asked. They then use the new address, because the one that can
        become leader may need this manager's vote.
        """
        failures: list[SwarmError] = []
        for other in others:
            try:
                await self._requests.ask(other, addr)
            except SwarmError as error:
                if is_final(error) and self._knows_leader():
                    raise
                failures.append(error)
            else:
                if self._knows_leader() or self.known == addr:
                    return
        if len(failures) == len(others):
            last = failures[-1]
            if last.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                raise Unavailable(f"no other manager could be asked: {last.message}")
            raise last

    async def _shown(self, addr: str) -> bool:
        """Wait until the member list has `addr` for this manager; False if that takes too long."""
        try:
            async with asyncio.timeout(CATCH_UP_SECONDS):
                await until_true(lambda: self.known == addr, self._raft.subscribe)
        except TimeoutError:
            return False
        return True
