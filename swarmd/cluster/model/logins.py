"""The registry login in a service's spec. Pure functions.

A login is stored in the spec, but it is not part of what a service runs: it expires and is renewed
while the service stays the same. See docs/reference/behaviour.md#specs.
"""

from __future__ import annotations

from swarmd import api
from swarmd.base.images import registry_of


def login_of(spec: api.ServiceSpec) -> str:
    """Return the stored value of the header X-Registry-Auth, or "".

    The Docker Engine API defines the value as a JSON object of credentials, encoded as base64url.
    """
    return spec.task.container.pull_options.registry_auth


def is_same_but_for_login(first: api.ServiceSpec, second: api.ServiceSpec) -> bool:
    """True if two specs are equal, or differ only in their registry logins."""
    return first == second or _without_login(first) == _without_login(second)


def share_login(source: api.ServiceSpec, target: api.ServiceSpec) -> None:
    """Copy the login of `source`, if it has one, to `target` if that uses the same registry."""
    registries = {registry_of(spec.task.container.image) for spec in (source, target)}
    if login_of(source) and target.task.HasField("container") and len(registries) == 1:
        target.task.container.pull_options.registry_auth = login_of(source)


def _without_login(spec: api.ServiceSpec) -> api.ServiceSpec:
    copy = api.ServiceSpec()
    copy.CopyFrom(spec)
    if copy.task.HasField("container"):
        copy.task.container.ClearField("pull_options")
    return copy
