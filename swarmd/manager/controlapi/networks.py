"""Calls for networks. The allocator, a control loop, assigns their subnets afterwards."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import AlreadyExists, FailedPrecondition
from swarmd.cluster.model.networks import is_ingress, is_predefined, needs_ingress
from swarmd.cluster.store import Transaction
from swarmd.manager.controlapi.interfaces import NameTaken
from swarmd.manager.controlapi.objects import ObjectCalls, require_fields
from swarmd.manager.controlapi.validate_network import check_hosts, check_network_spec


class NetworkCalls(ObjectCalls):
    """Implements CreateNetwork, GetNetwork, ListNetworks, RemoveNetwork.

    The field `appdata` of the requests is ignored: it is for hooks inside a Docker engine.
    """

    async def create_network(
        self, request: api.CreateNetworkRequest, peer: object
    ) -> api.CreateNetworkResponse:
        """Store a new network; a control loop gives it subnets and a VXLAN id later."""
        require_fields(request, "spec")
        check_network_spec(request.spec)

        def check(tx: Transaction) -> None:
            check_hosts(request.spec, tx.all(api.Node))
            if request.spec.ingress:
                present = next(filter(is_ingress, tx.all(api.Network)), None)
                if present is not None:
                    raise AlreadyExists(f"ingress network ({present.id}) is already present")

        wanted = api.Network(id=self.new_id(), spec=request.spec)
        network = await self._create(wanted, NameTaken(), check)
        return api.CreateNetworkResponse(network=network)

    async def get_network(
        self, request: api.GetNetworkRequest, peer: object
    ) -> api.GetNetworkResponse:
        """Return one network, by id."""
        require_fields(request, "network_id")
        return api.GetNetworkResponse(network=self.find(api.Network, request.network_id))

    async def list_networks(
        self, request: api.ListNetworksRequest, peer: object
    ) -> api.ListNetworksResponse:
        """Return all networks that match."""
        return api.ListNetworksResponse(networks=self.matching(api.Network, request.filters))

    async def remove_network(
        self, request: api.RemoveNetworkRequest, peer: object
    ) -> api.RemoveNetworkResponse:
        """Delete a network that no service or task uses. Tasks that are to stop do not count."""
        require_fields(request, "network_id")
        await self._remove(api.Network, request.network_id, _check_removable)
        return api.RemoveNetworkResponse()


def _check_removable(tx: Transaction, network: api.Network) -> None:
    if is_predefined(network):
        raise FailedPrecondition(
            f"network {network.id} ({network.spec.annotations.name}) is a swarm predefined network "
            "and cannot be removed"
        )
    if is_ingress(network):
        _check_mesh_unused(tx)
    else:
        _check_unused(tx, network.id)


def _check_mesh_unused(tx: Transaction) -> None:
    for service in tx.all(api.Service):
        if needs_ingress(service.spec):
            raise FailedPrecondition(
                f"ingress network cannot be removed because service {service.id} depends on it"
            )


def _check_unused(tx: Transaction, network_id: str) -> None:
    services = tx.by(api.Service, "network", network_id)
    if services:
        raise FailedPrecondition(f"network {network_id} is in use by service {services[0].id}")
    running = api.TaskState.RUNNING
    for task in tx.by(api.Task, "network", network_id):
        if task.service_id and tx.get(api.Service, task.service_id) is None:
            continue  # it will be removed like its service, as after `docker stack rm`
        if task.desired_state <= running and task.status.state <= running:
            raise FailedPrecondition(f"network {network_id} is in use by task {task.id}")
