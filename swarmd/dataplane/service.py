"""The control loop of the network service: configuration and gossip in, kernel and resolver out."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from swarmd.base import metrics
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import InvalidArgument, SwarmError, Unavailable
from swarmd.base.labels import CONTAINER_DOMAINS_LABEL
from swarmd.dataplane import validation
from swarmd.dataplane.check.check import NetworkCheck, check_ports
from swarmd.dataplane.check.egress import EgressCheck
from swarmd.dataplane.check.inspection import network_status
from swarmd.dataplane.dns.resolver import Resolver
from swarmd.dataplane.kernel.firewall import HostFirewall
from swarmd.dataplane.kernel.kernel import Kernel
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.kernel.resets import ConnectionResets
from swarmd.dataplane.member import GossipMember
from swarmd.dataplane.plan import topology
from swarmd.dataplane.plan.absences import Absences
from swarmd.dataplane.plan.balancing import (
    bound_numbers,
    published_ports,
    router_ports,
)
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.objects import KernelState
from swarmd.dataplane.plan.parents import usable_parents
from swarmd.dataplane.plan.plan import container_interfaces, devices_of, plan
from swarmd.dataplane.plan.topology import Overlay
from swarmd.dataplane.ports.publisher import PortPublisher, with_chosen_ports
from swarmd.dataplane.protocol import (
    SERVICE_VERSION,
    CheckRequest,
    DataplaneStatus,
    Finding,
    Network,
    NodeConfig,
    TaskConfig,
    TaskResult,
)
from swarmd.dataplane.requirements import missing_programs
from swarmd.dataplane.saved import SavedConfig

log = logging.getLogger(__name__)

REPAIR_INTERVAL_SECONDS = 4.0
# Deleting a device takes its containers' interfaces with it. So a service that finds devices but no
# saved tasks leaves swarmd this long to name the tasks again.
ADOPTION_SECONDS = 30.0

_IGNORED_NAMES = (
    "names of containers on other nodes do not resolve here, because they could hide a service or "
    "an outside domain ({}): use names without dots that no service has, or create the network "
    f"with the label {CONTAINER_DOMAINS_LABEL}=DOMAIN"
)

_PASS_SECONDS = metrics.histogram("network_apply_seconds", "Time to plan and apply a change")
_FAILED_PASSES = metrics.counter("network_apply_failures_total", "Changes that were not applied")


class NetworkService:
    """One node's data plane. Call `start`, then `run` it as a task; `protocol` describes the rest.

    Passes run one at a time, and each applies all changes that were made before it began.
    """

    def __init__(
        self,
        layout: Layout,
        directory: Path,
        host: NetworkNamespace,
        router: NetworkNamespace,
        firewall: HostFirewall,
    ) -> None:
        self._layout = layout
        self._router = router
        self._kernel = Kernel(layout, host, router, firewall)
        self._ports = PortPublisher()
        self._absences = Absences()
        self._resets = ConnectionResets(router, firewall.helper)
        self._egress = EgressCheck(host, router)
        self._wanted = KernelState()
        self._planned_for: tuple[object, ...] = ()  # the arguments of `plan`; never mutated
        self._passing = asyncio.Lock()
        self._changed = asyncio.Event()  # since the last pass began
        self._failure = ""  # of the last pass
        self._logged: set[str] = set()
        self._adopting_until = 0.0
        self._has_left = False
        self._named_node: NodeConfig | None = None  # as swarmd sent it
        self.config = SavedConfig(directory, SystemEntropy())
        self.member = GossipMember(directory / "gossip.msgpack", self._changed.set)
        self.resolver = Resolver(router.open_socket)

    async def start(self) -> None:
        """Take over what an earlier process left. Raises `KernelError`."""
        await self._kernel.refresh()
        if address := self._kernel.uplink_address:
            self._layout = replace(self._layout, host_address=address)
        else:
            self._layout = self._layout.avoiding({a.ip for _, a in self._kernel.facts.addresses})
        if not self._kernel.host_devices:
            self.config.clear()  # as after a reboot: no container can be on our devices
        elif self.config.is_new:
            self._adopting_until = _now() + ADOPTION_SECONDS
        self._absences = Absences(self.config.absences)
        self._changed.set()

    async def run(self) -> None:
        """Follow the gossip, answer names and repair the kernel's state, until cancelled."""
        try:
            async with Tasks() as tasks:
                tasks.spawn(self.member.run(), "gossip")
                tasks.spawn(self.resolver.run(), "resolver")
                tasks.spawn(self._resets.run(), "probes")
                tasks.spawn(self._keep_repaired(), "repair")
                while True:
                    await self._changed.wait()
                    await self._settle()
        finally:
            self._ports.release_all()

    async def put_node(self, node: NodeConfig) -> None:
        """Set the node's configuration. What fails in the kernel shows in `status`."""
        self._require_member()
        self._named_node = node
        self._store_node(node)
        await self._settle()

    async def put_task(self, task: TaskConfig) -> TaskResult:
        """Add or change a task. If it is rejected, all stays as it was.

        Raises `InvalidArgument` if the task can never run here, `Unavailable` if it may later.
        """
        validation.check_names(task)
        await self._require_encryption(task)
        self._require_member()
        old = self.config.tasks.get(task.id)
        task = with_chosen_ports(task, old)
        is_new = old is None or (old.attachments, old.ports) != (task.attachments, task.ports)
        if is_new:
            task = self._admit(task, old)
        if task != old:
            self.config.put_task(task)
            self._changed.set()
        await self._settle()
        if is_new:
            await self._require_devices(task, old)
            # So that the container's first instruction finds the other nodes' tasks.
            await self.member.wait_synced(a.network.id for a in task.attachments)
            await self._settle()
        if self._failure:
            raise Unavailable(self._failure)
        return self._result_for(task)

    async def delete_task(self, task_id: str) -> None:
        """Remove a task, and all that only it needed."""
        if task_id in self.config.tasks:
            self.config.delete_task(task_id)
            self._changed.set()
            if self._named_node and self._named_node != self.config.node:
                self._store_node(self._named_node)
        await self._settle()

    async def leave(self) -> None:
        """Leave the gossip cluster, and remove all that was made.

        Raises `Unavailable` if devices cannot be removed.
        """
        async with self._passing:
            self._has_left = True
            self.member.leave()
            self.config.clear()
            await self._ports.stop_serving()
            try:
                await self._kernel.refresh()
                await self._kernel.apply(KernelState())
            except KernelError as error:
                raise Unavailable(f"cannot remove the network's devices: {error}") from error

    def status(self) -> DataplaneStatus:
        """Return what `info` and `network inspect` show."""
        node, records = self.config.node, self.member.records()
        ignored = self.member.ignored_names()
        return DataplaneStatus(
            version=SERVICE_VERSION,
            pid=os.getpid(),
            instance=self.config.instance,
            node_id=node.node_id if node else "",
            problems=(*missing_programs(), *self._problems()),
            members=self.member.members(),
            networks={
                network_id: network_status(self.member.members(network_id), found)
                for network_id, found in records.items()
            },
            parents=usable_parents(self._layout, self._kernel.host_devices),
            warnings=(_IGNORED_NAMES.format(", ".join(ignored[:5])),) if ignored else (),
        )

    async def check(self, request: CheckRequest) -> list[Finding]:
        """Test the networks from this node. Raises `InvalidArgument` for an unknown network."""
        if request.peer:
            return await check_ports(lambda: self._new_check(request))
        await self._settle(repair=True)
        check = self._new_check(request)
        found = [Finding("fault", text) for text in self.status().problems]
        if self._kernel.uplink_address:
            found += await self._egress.run(self._layout, self._kernel.facts)
        return found + await check.run()

    def _new_check(self, request: CheckRequest) -> NetworkCheck:
        node, tasks = self._require_node(), list(self.config.tasks.values())
        return NetworkCheck(request, node, tasks, self.member, self.resolver, self._router)

    # Changes of the configuration

    def _store_node(self, node: NodeConfig) -> None:
        if old := self.config.node:
            node = _with_kept_parts(node, old, self.config.tasks.values())
        if node != old:
            self.config.put_node(node)
            self._changed.set()

    def _require_node(self) -> NodeConfig:
        if self.config.node is None:
            raise Unavailable("the network service does not know its node yet")
        return self.config.node

    def _require_member(self) -> None:
        if self._has_left:
            raise Unavailable("the network service is ending, because the node has left its swarm")

    async def _require_encryption(self, task: TaskConfig) -> None:
        network = next((a.network for a in task.attachments if a.network.encrypted), None)
        if network and (reason := await self._kernel.encryption_error()):
            raise InvalidArgument(
                f"the network {network.name} is encrypted, but this host's kernel cannot encrypt "
                f"({reason}): it needs IPsec with ESP and AES-GCM (modules xfrm_user, esp4, gcm)"
            )

    def _admit(self, task: TaskConfig, old: TaskConfig | None) -> TaskConfig:
        """Check the task and hold its ports. Returns it with the ports that were chosen."""
        node = self._require_node()
        others = [other for other in self.config.tasks.values() if other is not old]
        validation.check_networks(task, node, others, self._kernel.facts.addresses)
        self._changed.set()  # the next pass releases the ports if the task is rejected
        return self._ports.acquire(task, others)

    async def _require_devices(self, task: TaskConfig, old: TaskConfig | None) -> None:
        for attachment in task.attachments:
            if problem := self._device_problem(attachment.network):
                if old is None:
                    self.config.delete_task(task.id)
                elif task.id in self.config.tasks:
                    self.config.put_task(old)
                self._changed.set()
                await self._settle()
                raise InvalidArgument(problem)

    def _result_for(self, task: TaskConfig) -> TaskResult:
        interfaces = container_interfaces(self._layout, task, self._kernel.host_devices)
        if not all(interface.parent for interface in interfaces):
            errors = "; ".join(self._kernel.device_errors.values()) or "it has been deleted"
            raise Unavailable(f"a device of the task's networks is missing: {errors}")
        host_ports = tuple(port for port in task.ports if port.mode == "host")
        attachments = self.config.node.attachments if self.config.node else ()
        first = task.connected[0].network.id
        address = next((own.address for own in attachments if own.network.id == first), None)
        return TaskResult(interfaces, host_ports, address)

    # Problems

    def _device_problem(self, network: Network) -> str:
        errors = self._kernel.device_errors
        error = next((errors[d] for d in devices_of(self._layout, network) if d in errors), "")
        if not error:
            return ""
        advice = "the kernel needs the modules vxlan, macvlan and veth"
        if "exists" in error or "in use" in error:
            advice = (
                "another program on this host uses its VXLAN id or port, such as a Docker Engine "
                "in swarm mode or a second node; give each node a network namespace of its own"
            )
        return f"the network {network.name} cannot be set up on this host ({error}): {advice}"

    def _problems(self) -> list[str]:
        node = self.config.node
        found = [
            self._failure,
            self.member.error,
            self.resolver.error,
            *self._kernel.firewall.problems,
            *(self._device_problem(own.network) for own in (node.attachments if node else ())),
            *(f"the kernel rejected a change: {error}" for error in self._kernel.errors[:3]),
            *self._ports.problems(),
        ]
        return [problem for problem in found if problem]

    def _log_new_problems(self) -> None:
        problems = set(self._problems()) - {self.member.error, self.resolver.error}  # log their own
        for problem in sorted(problems - self._logged):
            log.warning("%s", problem)
        self._logged = problems

    # Passes

    async def _keep_repaired(self) -> None:
        while True:
            await asyncio.sleep(REPAIR_INTERVAL_SECONDS)
            await self._settle(repair=True)

    async def _settle(self, repair: bool = False) -> None:
        """Return when a pass has seen every change so far. Its failure is in `_failure`."""
        async with self._passing:
            node = self.config.node
            if node is None or not (repair or self._changed.is_set()):
                self._changed.clear()
                return
            try:
                if repair:
                    await self._kernel.refresh()
                await self._pass(self.config.node or node)
                self._failure = ""
            except Exception as error:
                # The next repair tries again. Names and gossip go on meanwhile.
                _FAILED_PASSES.inc()
                if not isinstance(error, KernelError | SwarmError) and not self._failure:
                    log.exception("a pass failed")
                self._failure = f"the network's rules cannot be applied: {error}"
            self._log_new_problems()

    async def _pass(self, node: NodeConfig) -> None:
        began = _now()
        self._changed.clear()
        tasks = list(self.config.tasks.values())
        node = replace(node, attachments=tuple(topology.active_attachments(node, tasks)))
        self.member.update(node, tasks)
        records = self.member.records()
        overlays = await self._follow_absences(node, topology.overlays(node, tasks, records))

        # Only ports that are held get rules.
        ports = await self._ports.hold_only(node, published_ports(overlays, tasks), tasks)
        numbers = bound_numbers(ports, self.config.bound_numbers)
        self.config.put_bound_numbers(self.config.bound_numbers | numbers)

        host, key = self._kernel.facts, self.config.sender_key
        inputs = self._layout, node, tasks, overlays, ports, host, numbers, key
        if inputs != self._planned_for:  # most passes are repairs, with the same inputs
            self._wanted, self._planned_for = plan(*inputs), inputs
        try:
            await self._kernel.apply(self._wanted, spare_devices=began < self._adopting_until)
        finally:
            await self.resolver.update(node, tasks, records)

        # These steps rely on the new rules.
        await self._resets.reset()
        await self._ports.serve_ipv6(ports, router_ports(self._layout, ports, numbers))
        self.config.put_bound_numbers(numbers)  # nothing leads to the others any more
        _PASS_SECONDS.observe(_now() - began)

    async def _follow_absences(self, node: NodeConfig, overlays: list[Overlay]) -> list[Overlay]:
        """Return the networks with the addresses that have no record, but may have connections."""
        members = {member.address for member in self.member.members()}
        outcome = self._absences.update(node, overlays, self.member.take_dropped(), members, _now())
        self.config.put_absences(self._absences.current)
        await self._resets.find(outcome, overlays, _now())
        return [self._resets.added_to(self._absences.added_to(overlay)) for overlay in overlays]


def _with_kept_parts(node: NodeConfig, old: NodeConfig, tasks: Iterable[TaskConfig]) -> NodeConfig:
    """Add the attachments of `old` that a task still uses, and what `node` does not know yet."""
    named = {own.network.id for own in node.attachments}
    used = {attachment.network.id for task in tasks for attachment in task.attachments}
    kept = [own for own in old.attachments if own.network.id in used - named]
    informed = old if node.networks is None else node
    return replace(
        node,
        attachments=(*node.attachments, *kept),
        services=informed.services,
        former_services=informed.former_services,
        networks=informed.networks,
    )


def _now() -> float:
    return asyncio.get_running_loop().time()
