"""The rules that place a task where the sources of its bind mounts exist.

A host directory is bound like a volume. But swarmd never moves or deletes one, so it has no
records, and a directory that the operator has provided on another node may replace it.
"""

from __future__ import annotations

from collections.abc import Collection

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL, VOLUME_BINDING_LABEL
from swarmd.cluster.model.copies import PathKind
from swarmd.cluster.model.volumes import Copy, CopyState
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.scheduler.mounts import HostPath, is_single
from swarmd.cluster.scheduler.requirements import Requirement

_K = PathKind
_OURS = _K.CREATED, _K.WRITTEN


def requirement(bindings: Bindings, service: api.Service, mount: HostPath) -> Requirement | None:
    """Return where a task of `service` finds a host path; None if that makes no difference."""
    path, allowed = mount.path, bindings.allowed_nodes(service)
    provided = provided_on(bindings, path, allowed)
    is_data = binds(bindings, service, mount)
    # A node that cannot say rejects the task if it lacks the path, unless it is told to create it.
    may_start_empty = (
        is_data and mount.creates and not bindings.nodes_with(path, _K.SHARED, _K.FILE)
    )
    unknown = frozenset() if may_start_empty else bindings.nodes_with(path, _K.UNKNOWN) & allowed
    if is_data and (copy := copy_for(bindings, service, path)):
        others = (provided | unknown).difference(bindings.get(path).abandoned)
        return _bound(bindings, service, path, copy, others)
    if is_data and (given_up := bindings.old_copies(path, with_abandoned=True)):
        reason = f"directory {path} was given up on {bindings.describe_nodes(path, given_up)}"
        advice = f"To use it again, run `swarmctl volume release {path} --node NODE`"
        return Requirement(path, allowed - given_up, reason, advice)
    created = bindings.nodes_with(path, *_OURS) & allowed if is_data else frozenset()
    if not is_data and (provided or not mount.writes):  # The operator may have filled it since.
        provided |= bindings.nodes_with(path, _K.WRITTEN) & allowed
    if not (found := provided or created):
        return None
    filled = bindings.nodes_with(path, _K.DIRECTORY, _K.SHARED) if is_data else frozenset()
    if found | unknown >= allowed and (filled >= allowed or not filled):
        return None
    reason = f"{path} exists on {bindings.describe_nodes(path, found)}"
    advice = f"The task starts when such a node can run it, or when another node has {path}"
    return Requirement(path, found | unknown, reason, advice, filled & found)


def provided_on(bindings: Bindings, path: str, among: Collection[str]) -> frozenset[str]:
    """Return the ids of those nodes `among` some on which the operator has provided a path."""
    # Beside a file or shared storage, an empty directory is an accident or a bare mount point.
    others = bindings.nodes_with(path, _K.FILE, _K.SHARED).intersection(among)
    found = bindings.nodes_with(path, _K.DIRECTORY) | (
        others or bindings.nodes_with(path, _K.EMPTY)
    )
    return found.intersection(among)


def binds(bindings: Bindings, service: api.Service, mount: HostPath) -> bool:
    """True if a host path may hold local data with which the tasks of `service` have to stay."""
    path, allowed = mount.path, bindings.allowed_nodes(service)
    if mount.is_device:  # Its volume is bound instead.
        return False
    if bindings.nodes_with(path, _K.FILE, _K.SHARED) & allowed:
        # Only the node of a bound directory can say that it is something else.
        known = bindings.nodes_with(path, _K.DIRECTORY, _K.EMPTY, *_OURS)
        if known.isdisjoint(copy.node_id for copy in bindings.get(path).copies):
            return False
    if mount.writes and (is_single(service) or mount.is_per_slot):
        return True
    is_new = mount.writes and mount.creates and not provided_on(bindings, path, allowed)
    is_known = not allowed <= bindings.nodes_with(path, _K.UNKNOWN)
    return is_known and bindings.runs_together(service, path, is_own=is_new)


def copy_for(bindings: Bindings, service: api.Service, path: str) -> Copy | None:
    """Return the bound copy of a directory that a service uses, or that it would share."""
    binding, name = bindings.get(path), service.spec.annotations.name
    for copy in binding.copies:
        if name in copy.services and copy.node_id:
            return copy
    for copy in binding.copies:
        # Unrelated services may well mount a directory that each host has, such as /var/log.
        is_related = (
            sharers(bindings, service, copy)
            or not bindings.services_of(copy)
            or not provided_on(bindings, path, [copy.node_id])
        )
        if copy.node_id and is_related and bindings.can_share(service, copy):
            return copy
    return None


def sharers(bindings: Bindings, service: api.Service, copy: Copy) -> list[api.Service]:
    """Return the other services of a copy that belong to the stack of `service`."""
    stack = service.spec.annotations.labels.get(NAMESPACE_LABEL)
    return [
        other
        for other in bindings.services_of(copy)
        if other.id != service.id and other.spec.annotations.labels.get(NAMESPACE_LABEL) == stack
    ]


def _bound(
    bindings: Bindings, service: api.Service, path: str, copy: Copy, others: frozenset[str]
) -> Requirement | None:
    """Return the requirement for a bound directory. Those on the nodes `others` can replace it."""
    own, state = frozenset([copy.node_id]), bindings.node_state(copy.node_id)
    where = bindings.describe_nodes(path, own)
    empty = f"`swarmctl volume release {path} --empty`"
    if own <= bindings.nodes_with(path, _K.MISSING) and copy.state is not CopyState.NEW:
        reason = f"directory {path} is missing on {where}"
        advice = f"Restore or mount it there. To continue without its data, run {empty}"
        return Requirement(path, others, reason, advice)
    if state in ("down", "removed"):  # Its host may have joined again.
        existing = bindings.nodes_with(path, *_OURS, _K.DIRECTORY)
        own |= {id for id in existing if bindings.hostname(path, id) == copy.hostname}
    elif state == "ready" and bindings.can_share(service, copy):
        ids = {other.id for other in sharers(bindings, service, copy)}
        tasks = bindings.view.by(api.Task, "node", copy.node_id) if ids else ()
        if any(task.service_id in ids and holds_node(task) for task in tasks):
            others = frozenset()
    advice = (
        "The task starts when that node can run it, or when you have copied the directory to "
        "another node"
    )
    if bindings.nodes_with(path, _K.UNKNOWN, *_OURS) - own:
        advice += f", and have run `swarmctl volume release {path} --node NODE`"
    if copy.node_id in bindings.nodes_with(path, _K.UNKNOWN):
        advice += f". If it is on shared storage, set the service label {VOLUME_BINDING_LABEL}=off"
    advice += f". To continue without the data there, run {empty}"
    return Requirement(path, own | others, f"directory {path} is on {where}", advice, own)
