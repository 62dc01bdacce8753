"""Convert the revisions of a stack to the JSON of the REST API. See docs/design/releases.md."""

from __future__ import annotations

from collections.abc import Sequence

from swarmd.base.timestamps import timestamp
from swarmd.cluster.model import revisions as model
from swarmd.cluster.model.revisions import Lookup, Revision, Specs
from swarmd.engineapi.convert.common import Json, time_text
from swarmd.engineapi.convert.service import spec_json
from swarmd.stackplan.steps import change_lines


def stack_json(name: str, live: Specs, revisions: Sequence[Revision], named: Lookup) -> Json:
    """Return the summary of a stack that has the services `live`.

    The keys are `Name`; `Revision`, `Outcome` and `Locked`, which describe the newest revision;
    `Mixed`; `Services` (name to revision number); `RollbackTo` (0 if there is no target); and
    `Keeps`, the IDs of the objects that the revisions need.
    """
    numbers, target = model.numbers_of(live, revisions), model.default_target(live, revisions)
    newest = revisions[-1] if revisions else None
    return {
        "Name": name,
        "Revision": newest.number if newest else 0,
        "Outcome": newest.outcome.value if newest else "",
        "Locked": bool(newest and newest.locked),
        "Mixed": model.is_mixed(numbers),
        "Services": dict(sorted(numbers.items())),
        "RollbackTo": target.number if target else 0,
        "Keeps": sorted(model.kept_ids(revisions, named)),
    }


def revision_json(revision: Revision, named: Lookup) -> Json:
    """Return a revision without its specs.

    The keys are `Number`, `CreatedAt` (RFC 3339), `User`, `Action`, `RollbackTo`, `Message`,
    `Outcome`, `Reason`, `Changed` (names) and `Unrestorable` (why it cannot be restored).
    """
    return {
        "Number": revision.number,
        "CreatedAt": time_text(timestamp(revision.created_at)),
        "User": revision.user,
        "Action": revision.action,
        "RollbackTo": revision.rollback_to,
        "Message": revision.message,
        "Outcome": revision.outcome.value,
        "Reason": revision.reason,
        "Changed": sorted(revision.changed),
        "Unrestorable": revision.why_unrestorable(named),
    }


def changes_json(before: Specs, after: Specs) -> list[Json]:
    """Return the services that differ, each with lines that hide the values of variables.

    Each entry is `{"Name": ..., "Action": ..., "Details": [LINE, ...]}`. The action is "create",
    "update" or "remove".
    """
    changes: list[Json] = []
    for name in sorted({*before, *after}):
        if name not in after:
            changes.append({"Name": name, "Action": "remove", "Details": []})
            continue
        old = spec_json(before[name]) if name in before else {}
        if details := change_lines(old, spec_json(after[name])):
            changes.append(
                {"Name": name, "Action": "update" if old else "create", "Details": details}
            )
    return changes
