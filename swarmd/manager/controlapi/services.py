"""Calls for services. They only store the spec; the orchestrator creates the tasks."""

from __future__ import annotations

from swarmd import api
from swarmd.base.errors import AlreadyExists, Conflict, FailedPrecondition
from swarmd.base.labels import SKIP_RUN_LABEL
from swarmd.base.timestamps import SECONDS_MIN, timestamp
from swarmd.cluster.model import schedules, waitingjobs
from swarmd.cluster.model.freshness import keep_placement, missing_dependencies
from swarmd.cluster.model.jobs import has_job_mode, normalized, store_size
from swarmd.cluster.model.logins import is_same_but_for_login, share_login
from swarmd.cluster.model.statuses import live_node_ids, service_status
from swarmd.cluster.store import Transaction, View, edit
from swarmd.manager.controlapi import validate_service as validate
from swarmd.manager.controlapi.defaults import with_defaults
from swarmd.manager.controlapi.filters import matches_service
from swarmd.manager.controlapi.interfaces import NAME_CONFLICT
from swarmd.manager.controlapi.objects import ObjectCalls, find, require_fields

_PREVIOUS = api.UpdateServiceRequest.Rollback.PREVIOUS
_Update = api.UpdateStatus.UpdateState


class ServiceCalls(ObjectCalls):
    """Creates, shows, updates and removes services, and counts their tasks."""

    async def create_service(
        self, request: api.CreateServiceRequest, peer: object
    ) -> api.CreateServiceResponse:
        """Store a new service with spec version zero."""
        require_fields(request, "spec")
        spec = request.spec
        skips_run = _pop_skip_run(spec)
        validate.check_service_spec(spec)
        wanted = api.Service(id=self.new_id(), spec=normalized(spec))
        wanted.spec_version.SetInParent()
        if has_job_mode(spec):
            wanted.job_status.job_iteration.SetInParent()
            wanted.job_status.last_execution.CopyFrom(timestamp(self.needs.clock.now()))
        if schedules.is_scheduled(spec):
            wanted.job_status.last_execution.CopyFrom(timestamp(SECONDS_MIN))  # Go's "never"
            schedules.keep_waiting(wanted, self.needs.clock.now())
        elif skips_run:
            schedules.skip_run(wanted, self.needs.clock.now())
        store_size(wanted.spec, waits=schedules.is_waiting_job(wanted))

        def check(tx: Transaction) -> None:
            validate.check_networks(tx, spec)
            validate.check_ports(tx, spec)
            validate.check_ingress_present(tx, spec)
            validate.check_payloads_exist(tx, spec)
            validate.check_no_cycle(tx, spec)
            self._check_waiting(tx, wanted)
            wanted.previous_spec_version.index = _committed(tx)  # see `_has_seen_spec`

        name = spec.annotations.name
        taken = AlreadyExists(f"{NAME_CONFLICT}: service {name} already exists")
        return api.CreateServiceResponse(service=await self._create(wanted, taken, check))

    async def get_service(
        self, request: api.GetServiceRequest, peer: object
    ) -> api.GetServiceResponse:
        """Return one service; with `insert_defaults`, missing values in its spec are filled in."""
        require_fields(request, "service_id")
        service = self.find(api.Service, request.service_id)
        response = api.GetServiceResponse(service=service)
        if request.insert_defaults:
            response.service.spec.CopyFrom(with_defaults(service.spec))
        return response

    async def list_services(
        self, request: api.ListServicesRequest, peer: object
    ) -> api.ListServicesResponse:
        """Return all services that match."""
        found = [
            service
            for service in self.needs.store.view().all(api.Service)
            if matches_service(request.filters, service)
        ]
        return api.ListServicesResponse(services=found)

    async def list_service_statuses(
        self, request: api.ListServiceStatusesRequest, peer: object
    ) -> api.ListServiceStatusesResponse:
        """Return the numbers of desired, running and completed tasks of each requested service.

        A service that does not exist is listed, too.
        """
        view = self.needs.store.view()
        live = live_node_ids(view.all(api.Node))
        return api.ListServiceStatusesResponse(
            statuses=[
                service_status(
                    id, view.get(api.Service, id), view.by(api.Task, "service", id), live
                )
                for id in request.services
            ]
        )

    async def update_service(
        self, request: api.UpdateServiceRequest, peer: object
    ) -> api.UpdateServiceResponse:
        """Replace a service's spec and keep the old one, or roll back to the previous spec.

        The spec in a request for a rollback must be valid, too, but is not used. A spec that
        changes only the registry login does not start an update. Raises `Conflict` if the spec has
        changed since the caller read the service.
        """
        require_fields(request, "service_id", "service_version", "spec")
        skips_run = _pop_skip_run(request.spec)
        validate.check_service_spec(request.spec)

        def change(tx: Transaction) -> api.Service:
            validate.check_networks(tx, request.spec)
            stored = find(tx, api.Service, request.service_id)
            _check_update(tx, stored, request.spec)
            service = edit(stored)
            # The last version that a client can have read: `tx` may have changed the service.
            last = min(stored.meta.version.index, _committed(tx))
            if request.rollback == _PREVIOUS:
                self._roll_back(tx, service, last)
            else:
                if _is_update(stored, request.spec):
                    _roll_forward(service, request, last)
                else:
                    _confirm(service, request.spec)
                share_login(service.spec, service.previous_spec)
            store_size(service.spec)  # a Docker Engine manager sends the stored form back
            if schedules.is_scheduled(stored.spec) or schedules.is_scheduled(service.spec):
                schedules.keep_waiting(service, self.needs.clock.now())
            elif skips_run:
                schedules.skip_run(service, self.needs.clock.now())
            elif service.HasField("job_status"):
                schedules.start_run(service, self.needs.clock.now())
            store_size(service.spec, waits=schedules.is_waiting_job(service))
            store_size(service.previous_spec)
            self._check_waiting(tx, service)
            keep_placement(service.spec, stored.spec)
            validate.check_ingress_present(tx, service.spec)
            validate.check_no_cycle(tx, service.spec)
            if not _has_seen_spec(stored, request.service_version.index):
                raise Conflict
            return tx.update(service)

        return api.UpdateServiceResponse(service=await self.needs.committer.update(change))

    def _check_waiting(self, view: View, service: api.Service) -> None:
        if waitingjobs.would_run_unasked(service):
            waitingjobs.check_job(service, view.all(api.Node), self.needs.members())

    def _roll_back(self, view: View, service: api.Service, last: int) -> None:
        """Exchange current and previous spec, so that a second rollback undoes the first."""
        if not service.HasField("previous_spec"):
            raise FailedPrecondition(f"service {service.id} does not have a previous spec")
        if missing := missing_dependencies(service.previous_spec, view.get):
            name = service.spec.annotations.name
            raise FailedPrecondition(f"cannot roll back service {name}: {missing}")
        if service.previous_spec.endpoint != service.spec.endpoint:
            validate.check_ports(view, service.previous_spec, service.id)
        before = edit(service)
        service.spec.CopyFrom(before.previous_spec)
        service.previous_spec.CopyFrom(before.spec)
        _copy_version(before, "previous_spec_version", service, "spec_version")
        service.previous_spec_version.index = last  # see `_has_seen_spec`
        service.update_status.CopyFrom(
            api.UpdateStatus(
                state=api.UpdateStatus.UpdateState.ROLLBACK_STARTED,
                message="manually requested rollback",
                started_at=timestamp(self.needs.clock.now()),
            )
        )

    async def remove_service(
        self, request: api.RemoveServiceRequest, peer: object
    ) -> api.RemoveServiceResponse:
        """Delete a service immediately; the orchestrator removes its tasks afterwards."""
        require_fields(request, "service_id")
        await self._remove(api.Service, request.service_id)
        return api.RemoveServiceResponse()


def _pop_skip_run(spec: api.ServiceSpec) -> bool:
    """Remove the label that asks for no run, so that the next update of the job runs it again."""
    return spec.annotations.labels.pop(SKIP_RUN_LABEL, "") == "true" and has_job_mode(spec)


def _committed(tx: Transaction) -> int:
    """Return the highest version that an object can have had before this transaction."""
    return max(0, (tx.version or 0) - 1)


def _has_seen_spec(service: api.Service, version: int) -> bool:
    """True if a caller who read the service at `version` got the spec that it has now.

    Managers write into a service, too, which is no reason to refuse a caller. An update stores the
    last version before it as `spec_version`. Creation and rollbacks give that field an older
    number, so they store it as `previous_spec_version`. SwarmKit managers do not: without that
    field, only the latest version is certain.
    """
    latest = service.meta.version.index
    if not service.HasField("previous_spec_version"):
        return version == latest
    changed_after = max(service.spec_version.index, service.previous_spec_version.index)
    return version == latest or changed_after < version < latest


def _check_update(view: View, stored: api.Service, spec: api.ServiceSpec) -> None:
    present = stored.spec
    same = present.HasField("endpoint") and spec.endpoint == present.endpoint
    if spec.HasField("endpoint") and not same:
        validate.check_ports(view, spec, stored.id)
    validate.check_networks_migrate(present, spec)
    validate.check_payloads_exist(view, spec)
    validate.check_same_service(present, spec)


def _is_update(stored: api.Service, spec: api.ServiceSpec) -> bool:
    """True if `spec` changes more than the registry login, or continues a paused update."""
    wanted = normalized(spec)
    keep_placement(wanted, stored.spec)
    is_paused = stored.update_status.state in (_Update.PAUSED, _Update.ROLLBACK_PAUSED)
    return is_paused or not is_same_but_for_login(wanted, normalized(stored.spec))


def _confirm(service: api.Service, spec: api.ServiceSpec) -> None:
    """Store the login of an otherwise unchanged spec. Its version and the previous spec stay."""
    service.spec.CopyFrom(spec)
    # A client that waits would take an earlier rollback for the failure of its own request.
    is_rolled_back = service.update_status.state == _Update.ROLLBACK_COMPLETED
    # A job that took its last spec without a run must stop waiting, because this request runs it.
    if is_rolled_back or (schedules.is_waiting_job(service) and not schedules.is_scheduled(spec)):
        service.ClearField("update_status")


def _roll_forward(service: api.Service, request: api.UpdateServiceRequest, last: int) -> None:
    """Make the request's spec the current one, and the current one the previous one.

    The new spec gets the version `last`, which the service had until now. The spec of a paused
    update has failed, so the one before it stays the one to roll back to. That needs a caller who
    has seen the pause: a deployer's rights are checked against the service as it was read.
    """
    paused = service.update_status.state == _Update.PAUSED
    has_seen = request.service_version.index == service.meta.version.index
    if not (paused and has_seen and service.HasField("previous_spec")):
        service.previous_spec.CopyFrom(service.spec)
        _copy_version(service, "spec_version", service, "previous_spec_version")
    service.spec.CopyFrom(request.spec)
    service.spec_version.CopyFrom(api.Version(index=last))
    service.ClearField("update_status")


def _copy_version(source: api.Service, field: str, target: api.Service, name: str) -> None:
    target.ClearField(name)
    if source.HasField(field):
        getattr(target, name).CopyFrom(getattr(source, field))
