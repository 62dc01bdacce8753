"""The revisions of a stack: what each deploy stored, and which one a rollback restores. No I/O.

Each revision is one `Resource`. See docs/design/releases.md.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from enum import StrEnum
from typing import Any

import msgspec
from msgspec import Struct

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.cluster.model.jobs import normalized
from swarmd.cluster.model.resourcekind import Reader, ResourceKind

REVISIONS_KEPT = 10
USABLE: Mapping[str, Any] = {"secret": api.Secret, "config": api.Config, "network": api.Network}

Specs = Mapping[str, api.ServiceSpec]
"""The services of a stack by name, each as `recorded_spec` returns it."""
Lookup = Callable[[Any, str], Any]
"""`View.get` or `View.named`."""


class Outcome(StrEnum):
    """The result of a revision. The control loop `revisions` decides it, never a client."""

    DEPLOYING = "deploying"
    SUCCEEDED = "succeeded"  # all services have come up; this is final
    FAILED = "failed"  # all steps were applied, but a service has not come up
    INTERRUPTED = "interrupted"  # the client stopped before it had applied all steps
    SUPERSEDED = "superseded"  # another change came before the services were up
    FOUND = "found"  # of the action "adopt": the stack ran like this before a deploy


class Use(Struct, frozen=True):
    """A secret, config or network that the services of a revision need."""

    kind: str  # a key of `USABLE`
    name: str
    stack: str  # the object's own stack; "" for none
    id: str = ""  # "" until an object that the deploy creates exists

    def find(self, named: Lookup) -> Any:
        """Return the object, or None if it is gone or its name now belongs to another owner.

        A network that was recreated under the same name is accepted. A recreated secret or config
        is not, because its content may differ.
        """
        found = named(USABLE[self.kind], self.name)
        if found is None or found.id == self.id:
            return found
        is_replaceable = self.kind == "network" or not self.id
        return found if is_replaceable and stack_of(found) == self.stack else None


class Revision(Struct, frozen=True):
    """A stack's services after one deploy. Only `outcome`, `reason`, `locked` and ids change."""

    stack: str
    number: int
    created_at: float  # seconds since the epoch
    user: str  # as the manager has authenticated the client
    action: str  # "deploy", "rollback", or "adopt" for a state that no deploy has recorded
    packed_specs: bytes  # see `pack`
    uses: tuple[Use, ...] = ()
    # The services that the deploy writes or removes. Each has the lowest value of `last_write` that
    # shows that the change was made.
    changed: dict[str, int] = {}
    message: str = ""
    rollback_to: int = 0
    outcome: Outcome = Outcome.DEPLOYING
    reason: str = ""
    locked: bool = False  # its client is still writing, so no other revision may begin

    @property
    def key(self) -> str:
        """The key of its resource. Names are unique, so only one deploy can get a number."""
        return f"{key_prefix(self.stack)}{self.number}"

    @property
    def is_good(self) -> bool:
        """Whether a rollback without an explicit target may choose this revision."""
        return self.outcome in (Outcome.SUCCEEDED, Outcome.FOUND)

    def specs(self) -> Specs:
        """Return its services. This unpacks them each time."""
        listed = api.ListServicesResponse.FromString(zlib.decompress(self.packed_specs))
        return {service.spec.annotations.name: service.spec for service in listed.services}

    def why_unrestorable(self, named: Lookup) -> str:
        """Return why no rollback can restore this revision; "" if one can."""
        if self.locked or self.outcome is Outcome.INTERRUPTED:
            return "it was never written completely"
        gone = [f"{use.kind} {use.name}" for use in self.uses if use.find(named) is None]
        return f"it needs what was removed: {', '.join(gone)}" if gone else ""


REVISIONS = ResourceKind(
    "swarmd.revision",
    "type.swarmd/revision",
    msgspec.json.Decoder(Revision).decode,
    prefix="revision-",
)
"""By `Revision.key`. A leader that judges revisions has this name in its Health service."""


def key_prefix(stack: str) -> str:
    """Return the key prefix of a stack's revisions. It is a hash, as stored names ignore case."""
    return hashlib.sha256(stack.encode(errors="replace")).hexdigest()[:32] + "-"


def in_order(resources: Iterable[api.Resource]) -> list[tuple[api.Resource, Revision]]:
    """Return the resources of one stack with their revisions, the oldest first."""
    return sorted(REVISIONS.readable(resources), key=lambda pair: pair[1].number)


def revisions_of(view: Reader, stack: str) -> list[tuple[api.Resource, Revision]]:
    """Return a stack's resources with their revisions, the oldest first."""
    prefix = REVISIONS.resource_name(key_prefix(stack))
    stored = view.by(api.Resource, "kind", REVISIONS.name)
    return in_order(item for item in stored if item.annotations.name.startswith(prefix))


def stack_of(stored: api.Service | api.Secret | api.Config | api.Network) -> str:
    """Return the stack of a stored object; "" if it is in none."""
    return stored.spec.annotations.labels.get(NAMESPACE_LABEL, "")


def recorded_spec(spec: api.ServiceSpec, get: Lookup) -> api.ServiceSpec:
    """Return a spec as a revision stores it: with names in place of ids, and no credentials."""
    spec = normalized(spec)
    spec.task.force_update = 0
    if not spec.task.placement.ListFields():
        spec.task.ClearField("placement")
    for attachment in (*spec.task.networks, *spec.networks):
        if network := get(api.Network, attachment.target):
            attachment.target = network.spec.annotations.name
    if spec.task.HasField("container"):
        container = spec.task.container
        container.ClearField("pull_options")
        for secret in container.secrets:
            secret.secret_id = ""
        for config in container.configs:
            config.config_id = ""
        if container.privileges.credential_spec.config:
            container.privileges.credential_spec.config = ""
    return spec


def recorded_specs(services: Iterable[api.Service], stack: str, get: Lookup) -> Specs:
    """Return the specs of those `services` that are in `stack`."""
    own = (service.spec for service in services if stack_of(service) == stack)
    return {spec.annotations.name: recorded_spec(spec, get) for spec in own}


def pack(specs: Specs) -> bytes:
    """Return `specs` compressed. The services of a stack repeat each other a lot."""
    services = [api.Service(spec=specs[name]) for name in sorted(specs)]
    return zlib.compress(api.ListServicesResponse(services=services).SerializeToString())


def references(specs: Specs) -> list[tuple[str, str]]:
    """Return the kind and name of each secret, config and network in `specs`, sorted."""
    found: set[tuple[str, str]] = set()
    for spec in specs.values():
        found.update(("secret", use.secret_name) for use in spec.task.container.secrets)
        found.update(("config", use.config_name) for use in spec.task.container.configs)
        found.update(("network", use.target) for use in (*spec.task.networks, *spec.networks))
    return sorted(found)


def is_same_release(spec: api.ServiceSpec, other: api.ServiceSpec | None) -> bool:
    """Whether two recorded specs are the same but for their scale."""
    if other is not None and spec.HasField("replicated") and other.HasField("replicated"):
        other = deepcopy(other)
        other.replicated.replicas = spec.replicated.replicas
    return spec == other


def numbers_of(live: Specs, revisions: Sequence[Revision]) -> dict[str, int]:
    """Return the revision that each service is on; 0 for one that was changed by other means.

    The result maps service names to revision numbers. A service's spec can be the same in several
    revisions. If one revision matches all services, they all get its number.
    """
    matching: dict[int, set[str]] = {}
    for revision in reversed(revisions):
        specs = revision.specs()
        names = {name for name, spec in live.items() if is_same_release(spec, specs.get(name))}
        if len(names) == len(live):
            return dict.fromkeys(live, revision.number)
        matching[revision.number] = names
    known: set[str] = set().union(*matching.values())
    common = {number: names for number, names in matching.items() if names == known} or matching
    return {name: max((n for n in common if name in common[n]), default=0) for name in live}


def is_mixed(numbers: Mapping[str, int]) -> bool:
    """Whether services are on different revisions. `numbers` is a result of `numbers_of`."""
    return len(set(numbers.values()) - {0}) > 1


def is_recorded(live: Specs, revisions: Sequence[Revision]) -> bool:
    """Whether the last good revision and those after it account for the services as they are."""
    start = max((index for index, found in enumerate(revisions) if found.is_good), default=0)
    recent = [revision.specs() for revision in revisions[start:]]
    if not live or not recent:
        return not live
    in_all = set(recent[0]).intersection(*recent)
    known = all(any(specs.get(name) == spec for specs in recent) for name, spec in live.items())
    return known and in_all <= live.keys()


def default_target(live: Specs, revisions: Sequence[Revision]) -> Revision | None:
    """Return the last good revision that the stack has left, or None.

    After a rollback it is that rollback's target, so that repeating the command completes it.
    """
    by_number, history = {found.number: found for found in revisions}, list(revisions)
    while history and history[-1].action == "adopt":  # the deploy that adopted it never began
        history.pop()
    for revision in reversed(history):
        is_newest = revision is history[-1]
        if revision.rollback_to in by_number and (is_newest or not revision.is_good):
            return by_number[revision.rollback_to]
        if revision.is_good and not (is_newest and _runs(revision.specs(), live)):
            return revision
    return None


def _runs(specs: Specs, live: Specs) -> bool:
    return specs.keys() == live.keys() and all(is_same_release(specs[n], live[n]) for n in live)


def surplus(revisions: Sequence[Revision]) -> list[Revision]:
    """Return the oldest revisions beyond `REVISIONS_KEPT`, except default rollback targets."""
    kept = [revision for revision in revisions if revision.is_good][-2:]
    needed = {revision.number for revision in kept}
    needed.update([revision.rollback_to for revision in revisions if revision.rollback_to][-1:])
    others = [revision for revision in revisions if revision.number not in needed]
    return others[: max(len(revisions) - REVISIONS_KEPT, 0)]


def kept_ids(revisions: Iterable[Revision], named: Lookup) -> set[str]:
    """Return the ids of the secrets and configs that `revisions` need."""
    uses = (use for revision in revisions for use in revision.uses if use.kind != "network")
    return {found.id for use in uses if (found := use.find(named)) is not None}
