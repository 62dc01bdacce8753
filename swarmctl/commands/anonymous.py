"""Names the paths at which running tasks keep files that will not outlive them."""

from __future__ import annotations

import json
from collections.abc import Collection
from contextlib import suppress

from swarmctl.client import Client
from swarmctl.errors import CliError
from swarmctl.output import warn
from swarmd.base.labels import REPORT_LABEL, VOLUME_BINDING_LABEL
from swarmd.stackplan.anonymous import anonymous_warning


def warn_of_anonymous_volumes(client: Client, services: Collection[str]) -> None:
    """Warn of the anonymous volumes that nodes report for `services`, given by name or id.

    The manager could not know those of an image that only the task's node has pulled.
    """
    with suppress(CliError):  # The deploy has succeeded all the same.
        reported: dict[str, set[str]] = {}
        for node in client.get("/nodes").json() or ():
            with suppress(LookupError, ValueError, TypeError, AttributeError, RecursionError):
                report = json.loads(node["Description"]["Engine"]["Labels"][REPORT_LABEL])
                for id, paths in report["anonymous"].items():
                    reported.setdefault(id, set()).update(map(str, paths))
        for service in client.get("/services").json() if reported else ():
            spec = service["Spec"]
            is_meant = service["ID"] in services or spec["Name"] in services
            if not is_meant or (spec.get("Labels") or {}).get(VOLUME_BINDING_LABEL) == "off":
                continue
            mounts = spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
            mounted = {mount["Target"].rstrip("/") for mount in mounts}
            for path in sorted(reported.get(service["ID"], set()) - mounted):
                if (warning := anonymous_warning(spec["Name"], path)) not in client.warned:
                    warn(warning)
