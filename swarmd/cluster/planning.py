"""The interface of every control loop (planner): look at the state, return a plan.

A planner decides and never acts. It gets a view of the store, a key (such as a service id) and the
current time, and returns the changes it wants. One shared runner (`manager/leader/reconciler.py`)
watches the store, and batches, commits and retries the changes of all planners. Events only say
which keys to plan again.

Two properties hold for every planner and are tested for each: planning twice on the same view gives
the same plan, and replanning on the result soon gives an empty one.

The changes of a plan are independent of each other. If an object was changed since the plan was
made, its change is left out, the others are made, and the key is planned again. The same happens if
the condition of an `Update` or `Delete` is no longer true. Changes that make sense only together
are wrapped in `Together`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any, Protocol, TypeAlias

from msgspec import Struct

from swarmd.base.errors import Conflict, InvariantViolation, SwarmError, invariant
from swarmd.cluster.store import Event, Object, Transaction, View

Key: TypeAlias = str

QUIET_SECONDS = 0.05
BURST_SECONDS_MAX = 1.0
# Maximum changes of one plan. Other tasks of the manager wait while a plan is made. At the limit
# the planner returns what it has, and its key is planned again.
CHANGES_PER_PLAN_MAX = 1024


class Create(Struct, frozen=True):
    """A change of the store: add this object."""

    object: Object


class Update(Struct, frozen=True):
    """A change of the store: replace an object by this one.

    Its `meta.version` is the version that the planner has read. `provided` is for a change that
    depends on other objects, too: it is called when the change is made, and if it returns False,
    the change is left out.
    """

    object: Object
    provided: Callable[[View], bool] | None = None

    def __eq__(self, other: Any) -> bool:
        """Ignore `provided`: each plan makes new functions."""
        return isinstance(other, Update) and self.object == other.object


class Delete(Struct, frozen=True):
    """A change of the store: remove an object.

    It is only removed if it still has the version that the planner has read. `provided` is as for
    an `Update`.
    """

    kind: type[Object]
    id: str
    version: int
    provided: Callable[[View], bool] | None = None

    def __eq__(self, other: Any) -> bool:
        """Ignore `provided`: each plan makes new functions."""
        own = self.kind, self.id, self.version
        return isinstance(other, Delete) and own == (other.kind, other.id, other.version)


class Together(Struct, frozen=True):
    """Changes that are made in one transaction, all or none.

    They must fit into one entry of the log.
    """

    changes: tuple[Create | Update | Delete, ...]


Change: TypeAlias = Create | Update | Delete | Together


class Effect(Struct, frozen=True):
    """Something to do outside the store, after the plan's changes are committed.

    Effects must be idempotent, because a crash may repeat one. The type of an effect
    decides which function of the leader carries it out.
    """


def no_random_bytes(size: int) -> bytes:
    """The default for `PlanContext.token`, for planners that get no random bytes.

    Raises `InvariantViolation`.
    """
    raise InvariantViolation(f"this plan context has no random bytes ({size} bytes were asked for)")


def raise_failure(subject: str, error: Exception) -> None:
    """The default for `PlanContext.on_failure`: raise `error`, so that the whole plan fails."""
    raise error


class PlanContext(Struct, frozen=True):
    """What a planner may use besides the view: time, new ids, random bytes, and its memo.

    `now` is seconds since the epoch. `uptime` is seconds on a clock that nobody can set, to measure
    how long something lasts; it restarts with each leader. `new_id` and `token` are seeded in tests
    and simulation. `memo` is the `Plan.memo` that this planner returned last time for this key,
    while the same manager leads. It can always be None; the planner must then work without it.
    `on_failure` gets the id of an object and the unexpected exception that its planning has raised.
    """

    now: float
    new_id: Callable[[], str]
    memo: object | None = None
    token: Callable[[int], bytes] = no_random_bytes
    uptime: float = 0.0
    on_failure: Callable[[str, Exception], None] = raise_failure

    def contain(self, subject: str, error: Exception) -> str:
        """Report an unexpected `error` in the part of a plan for the object with the id `subject`.

        Returns the error text for the status of the object's tasks, so that the planner can
        continue with other objects. Raises `error` if it is a broken invariant, or if `on_failure`
        raises it.
        """
        if isinstance(error, InvariantViolation):
            raise error
        self.on_failure(subject, error)
        return f"internal error of swarmd ({type(error).__name__}); see the log of the leader"


class Plan(Struct, frozen=True):
    """What a planner wants: changes of the store, effects outside, and when to plan again.

    There are at most `CHANGES_PER_PLAN_MAX` changes, of any size. A planner that wants more returns
    that many, and the key is planned again after them. `wake_at` (seconds since the epoch) is when
    to plan this key again without an event. `reason` is for logs.
    """

    changes: tuple[Change, ...] = ()
    effects: tuple[Effect, ...] = ()
    wake_at: float | None = None
    memo: object | None = None
    reason: str = ""

    def __post_init__(self) -> None:
        if len(self.changes) > CHANGES_PER_PLAN_MAX:
            raise InvariantViolation(
                f"a plan has {len(self.changes)} changes, more than {CHANGES_PER_PLAN_MAX}"
            )

    @property
    def acts(self) -> bool:
        """True when the plan changes anything, inside the store or outside."""
        return bool(self.changes or self.effects)


class Planner(Protocol):
    """One control loop, which decides about one part of the cluster's state.

    Planners subclass it, to inherit the defaults of the attributes below.
    """

    name: str
    owns: AbstractSet[str] = frozenset()
    """The fields that its plans may write.

    `Task.status` is one field; `Task` means creating and deleting tasks. In a strict store the
    runner checks it. `docs/reference/owners.md` lists all fields.
    """
    sees_tasks: bool = True
    """False if the planner ignores task events, which are nearly all events in a busy swarm."""
    quiet_seconds: float = QUIET_SECONDS
    """Seconds without events before a key is planned; 0 means in the next iteration of the loop."""
    burst_seconds: float = BURST_SECONDS_MAX
    """Maximum seconds from the first event to planning, even if events keep coming."""

    def all_keys(self, view: View) -> Iterable[Key]:
        """All keys that may need a plan, in a fixed order. A key is, for example, a service id.

        Called at the start and after a restore.
        """
        ...

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """The keys to plan again because of an event. `view` is the state after it."""
        ...

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Return what is needed now for one key, such as a service id.

        Must not change the objects it reads.
        """
        ...


def written_by(changes: Iterable[Change], view: View) -> set[str]:
    """The fields that these changes write, such as `Task.status`, in the form of `Planner.owns`."""
    found: set[str] = set()
    for change in changes:
        match change:
            case Create(obj):
                found.add(type(obj).__name__)
            case Delete(kind):
                found.add(kind.__name__)
            case Update(obj):
                held = view.get(type(obj), obj.id)
                new, old = _fields(obj), {} if held is None else _fields(held)
                changed = {name for name in new | old if new.get(name) != old.get(name)}
                found |= {f"{type(obj).__name__}.{name}" for name in changed}
            case Together(several):
                found |= written_by(several, view)
    return found


def _fields(obj: Object) -> dict[str, object]:
    return {field.name: value for field, value in obj.ListFields()}


def check_ownership(planner: Planner, plan: Plan, view: View) -> None:
    """Raise InvariantViolation when a plan writes fields that are not in `planner.owns`."""
    foreign = written_by(plan.changes, view).difference(planner.owns)
    invariant(not foreign, f"{planner.name} does not own {sorted(foreign)}")


def size_of(change: Change, view: View) -> int:
    """Return about how many bytes a change adds to a log entry, which contains whole objects."""
    match change:
        case Create(obj) | Update(obj):
            return int(obj.ByteSize())
        case Delete(kind, id, _):
            held = view.get(kind, id)
            return 0 if held is None else int(held.ByteSize())
        case Together(changes):
            return sum(size_of(change, view) for change in changes)


def make(changes: Iterable[Change], tx: Transaction) -> None:
    """Add all `changes` to the transaction `tx`.

    Raises a `SwarmError` if one is not possible, such as Conflict when an object was changed since
    it was planned.
    """
    for change in changes:
        match change:
            case Create(obj):
                tx.create(obj)
            case Update(obj, provided):
                if provided is not None and not provided(tx):
                    raise Conflict
                tx.update(obj)
            case Delete(kind, id, version, provided):
                if provided is not None and not provided(tx):
                    raise Conflict
                held = tx.get(kind, id)
                if held is not None and held.meta.version.index != version:
                    raise Conflict
                tx.delete(kind, id)
            case Together(several):
                make(several, tx)


def make_where_possible(changes: Iterable[Change], tx: Transaction) -> list[SwarmError]:
    """Add each change that is still possible to the transaction `tx`.

    Returns the errors of the changes that were left out.
    """
    refused: list[SwarmError] = []
    for change in changes:
        before = tx.savepoint()
        try:
            make((change,), tx)
        except SwarmError as error:
            tx.rollback(before)
            refused.append(error)
    return refused
