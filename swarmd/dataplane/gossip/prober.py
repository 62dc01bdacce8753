"""Pings one member after the other to find failed ones. No I/O.

If a member does not respond, it gets a second ping over TCP, and a few other members are asked to
ping it, because only our connection to it may be broken. If that fails, too, it is suspected.
"""

from __future__ import annotations

from msgspec import Struct

from swarmd.base.entropy import Entropy, pick
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.memberlist import Memberlist
from swarmd.dataplane.gossip.outputs import Outputs, StreamMessage
from swarmd.dataplane.gossip.wire import Ack, Address, IndirectPing, Nack, Ping, Suspect, write


class _Probe(Struct):
    node: str
    sequence: int
    ask_others_at: float
    acked: bool = False


class _IndirectProbe(Struct, frozen=True):
    """A ping that another member has asked this node to make."""

    asked_by: Address
    sequence: int
    nack: bool
    ends_at: float


class Prober:
    """Pings one member every `PROBE_SECONDS`, to find out whether it is alive."""

    def __init__(self, members: Memberlist, outputs: Outputs, entropy: Entropy, now: float) -> None:
        self._members = members
        self._outputs = outputs
        self._entropy = entropy
        self._order: list[str] = []
        self._sequence = 0
        self._probe: _Probe | None = None
        self._next_at = now + limits.PROBE_SECONDS
        self._indirect: dict[int, _IndirectProbe] = {}

    def wake_at(self) -> float:
        """Return when `tick` must be called next."""
        times = [self._next_at]
        if self._probe is not None and not self._probe.acked:
            times.append(self._probe.ask_others_at)
        if self._indirect:
            times.append(next(iter(self._indirect.values())).ends_at)
        return min(times)

    def tick(self, now: float) -> Suspect | None:
        """Continue the current probe, or start the next one.

        Returns the message that a member is suspected, if it did not respond.
        """
        self._expire_indirect(now)
        probe = self._probe
        if now >= self._next_at:
            self._next_at = now + limits.PROBE_SECONDS
            self._begin(now)
            member = self._members.get(probe.node) if probe is not None else None
            if probe is not None and not probe.acked and member is not None:
                return Suspect(member.incarnation, member.name, self._members.own.name)
        elif probe is not None and not probe.acked and now >= probe.ask_others_at:
            probe.ask_others_at = float("inf")
            self._ask_others(probe)
        return None

    def cancel_probe(self) -> None:
        """Cancel the current probe without a suspicion, because this process was blocked."""
        self._probe = None

    def _next_sequence(self) -> int:
        self._sequence = (self._sequence + 1) % (1 << 32)
        return self._sequence

    def _begin(self, now: float) -> None:
        self._probe = None
        others = self._members.others()
        if not others:
            return
        while True:
            if not self._order:
                self._order = [member.name for member in pick(self._entropy, others, len(others))]
            member = self._members.get(self._order.pop())
            if member is not None and member.is_live:
                break
        self._probe = _Probe(member.name, self._next_sequence(), now + limits.ACK_SECONDS)
        self._outputs.send(member.address, Ping(self._probe.sequence, member.name))

    def _ask_others(self, probe: _Probe) -> None:
        member = self._members.get(probe.node)
        if member is None:
            return
        others = [other for other in self._members.others() if other is not member]
        for helper in pick(self._entropy, others, limits.INDIRECT_NODES):
            request = IndirectPing(probe.sequence, member.name, member.address)
            self._outputs.send(helper.address, request)
        self._outputs.put(StreamMessage(member.address, write(Ping(probe.sequence, member.name))))

    # What comes in

    def receive_ack(self, sequence: int) -> None:
        """Handle the response to our probe, or to a ping made for another member."""
        if self._probe is not None and self._probe.sequence == sequence:
            self._probe.acked = True
        indirect = self._indirect.pop(sequence, None)
        if indirect is not None:
            self._outputs.send(indirect.asked_by, Ack(indirect.sequence))

    def ping_for(self, now: float, request: IndirectPing, asked_by: Address) -> None:
        """Ping a node because another member has asked for it, and tell that member the result."""
        if len(self._indirect) >= limits.PINGS_MAX:
            return
        sequence = self._next_sequence()
        ends_at = now + limits.ACK_SECONDS
        self._indirect[sequence] = _IndirectProbe(asked_by, request.sequence, request.nack, ends_at)
        self._outputs.send(request.target, Ping(sequence, request.node))

    def _expire_indirect(self, now: float) -> None:
        while self._indirect:
            sequence, indirect = next(iter(self._indirect.items()))
            if indirect.ends_at > now:
                return
            del self._indirect[sequence]
            if indirect.nack:
                self._outputs.send(indirect.asked_by, Nack(indirect.sequence))
