"""The host's side of published ports: chooses and holds them, and serves their IPv6 clients."""

from __future__ import annotations

import errno
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from swarmd.base.errors import InvalidArgument
from swarmd.dataplane import validation
from swarmd.dataplane.plan.balancing import HostPort, Target
from swarmd.dataplane.ports.ports import PortHolder, describe_failure
from swarmd.dataplane.ports.proxy import Ipv6Proxy
from swarmd.dataplane.ports.sourceports import source_ports, within_budget
from swarmd.dataplane.protocol import NodeConfig, Port, TaskConfig


class PortPublisher:
    """Each pass calls `hold_only` before it plans, and `serve_ipv6` once the rules are in force."""

    def __init__(self) -> None:
        self._holder = PortHolder()
        self._proxy = Ipv6Proxy()
        self._mesh_ports: set[HostPort] = set()
        self._problems: list[str] = []

    def problems(self) -> list[str]:
        """Return for the user which ports do not work, and why."""
        return list(filter(None, (self._proxy.problem(), *self._problems)))

    def acquire(self, task: TaskConfig, others: Sequence[TaskConfig]) -> TaskConfig:
        """Hold a task's ports until the next pass, and return it with the numbers that they got.

        `others` are the node's other tasks. Raises `InvalidArgument` if a port is in use.
        """
        validation.check_ports(task, others, self._mesh_ports)
        ports = list(task.ports)
        for index, port in enumerate(ports):
            if port.published_range and not port.published:
                used = [*ports, *(theirs for other in others for theirs in other.ports)]
                ports[index] = self._hold_first_free(port, *port.published_range, used)
            else:
                ports[index] = self._hold(port)
        return replace(task, ports=tuple(ports))

    async def hold_only(
        self, node: NodeConfig, ports: dict[HostPort, list[Target]], tasks: Iterable[TaskConfig]
    ) -> dict[HostPort, list[Target]]:
        """Hold these ports and no others. Returns those that the host can pass to the router."""
        self._holder.reserve_for(node)
        own = {HostPort.of(port) for task in tasks for port in task.ports if port.mode == "host"}
        self._mesh_ports = ports.keys() - own
        ports, excess = within_budget(ports, source_ports())
        await self._proxy.serve_only({port.ipv6 for port, targets in ports.items() if targets})
        failed = self._holder.hold_only(ports)
        self._problems = [
            describe_failure(part, error)
            for part, error in failed.items()
            if error.errno != errno.EADDRNOTAVAIL or part in own
        ] + ([excess] if excess else [])
        # A program that has only the IPv6 part of a port does not take the IPv4 part away.
        return {p: targets for p, targets in ports.items() if (p.ipv4 or p) not in failed}

    async def serve_ipv6(
        self, ports: dict[HostPort, list[Target]], in_router: Mapping[HostPort, Target]
    ) -> None:
        """Pass the IPv6 clients of the `ports` that have targets to their place in the router."""
        failed = await self._proxy.serve(
            {
                part: (holder, target)
                for port, target in in_router.items()
                if ports[port] and (part := port.ipv6) and (holder := self._holder.socket_of(part))
            }
        )
        self._problems += [describe_failure(part, error) for part, error in failed.items()]

    async def stop_serving(self) -> None:
        """Accept no more IPv6 clients, and release all ports."""
        await self._proxy.serve_only(())
        self.release_all()

    def release_all(self) -> None:
        """Close the sockets that hold the ports."""
        self._holder.hold_only(())

    def _hold_first_free(self, port: Port, first: int, last: int, used: Iterable[Port]) -> Port:
        taken = self._mesh_ports.union(map(HostPort.of, used))
        reason = "containers or services use all of them"
        for number in range(first, last + 1):
            candidate = replace(port, published=number)
            if not any(map(HostPort.of(candidate).overlaps, taken)):
                try:
                    return self._hold(candidate)
                except InvalidArgument as error:
                    reason = error.message
        raise InvalidArgument(f"no port of {first}-{last}/{port.protocol} is available: {reason}")

    def _hold(self, port: Port) -> Port:
        wanted = HostPort.of(port)
        if port.mode == "ingress":
            # Another node may have the port's address, and an update may just be removing that.
            narrower = (other for other in self._mesh_ports if other.address)
            if not wanted.number or wanted.address or any(map(wanted.overlaps, narrower)):
                return port
            wanted = wanted.ipv4 or wanted  # as on the nodes without a task, IPv6 may be taken
        try:
            return replace(port, published=self._holder.acquire(wanted))
        except OSError as error:
            raise InvalidArgument(describe_failure(wanted, error)) from error


def with_chosen_ports(task: TaskConfig, old: TaskConfig | None) -> TaskConfig:
    """Return `task` with the host ports that an earlier call chose for it."""
    earlier = list(old.ports) if old else []
    ports = []
    for port in task.ports:
        same = (p for p in earlier if port in (p, replace(p, published=0)))
        if found := next(same, None):
            earlier.remove(found)
        ports.append(found or port)
    return replace(task, ports=tuple(ports))
