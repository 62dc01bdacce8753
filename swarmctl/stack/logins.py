"""The registry logins that a deploy sends with its services, and what it says about them."""

from __future__ import annotations

from collections.abc import Mapping

from swarmctl.commands.service.references import AUTH_HEADER, LOGIN_ADVICE
from swarmctl.credentials import for_image, has_login, no_login_warning
from swarmctl.output import warn
from swarmctl.stack.compose import Json
from swarmctl.stack.convert import Stack
from swarmctl.stack.plan import Stored
from swarmd.base.images import asks_for_login
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.stackplan.steps import Step

RESEND = "gets the credentials for its registry again"


def registry_headers(stack: Stack, stored: Stored) -> dict[str, dict[str, str]]:
    """Return, by name of a service, the header with the credentials for its image.

    Stored credentials cannot be compared and may have expired, so services that have some are
    marked to be sent again. Jobs without a schedule are not, because they would run again. Warns if
    there is no login for any of the images; a stack often has public images beside private ones.
    """
    wanted = set(map(_image, stack.services.values()))
    tokens = {image: for_image(image) for image in wanted if image}
    if tokens and not any(map(has_login, tokens.values())):
        warn(no_login_warning(tokens))
    found = {}
    for spec in stack.services.values():
        token = tokens.get(_image(spec), "")
        found[spec["Name"]] = {AUTH_HEADER: token}
        is_job = not spec["Mode"].keys() & {"Replicated", "Global"}
        if has_login(token) and (not is_job or SCHEDULE_LABEL in spec["Labels"]):
            stored.resend.setdefault(spec["Name"], RESEND)
    return found


def _image(spec: Json) -> str:
    return str(spec["TaskTemplate"]["ContainerSpec"]["Image"])


def is_renewal(step: Step) -> bool:
    """Whether a step only sends a service's login again, which is not an update of the service."""
    return list(step.details) == [RESEND]


def warn_of_lookups(errors: Mapping[str, str], headers: Mapping[str, dict[str, str]]) -> None:
    """Print one warning for all images whose digests were not found. `errors` is by image.

    `headers` is the result of `registry_headers`, or empty without --with-registry-auth.
    """
    if not errors:
        return
    denied = sorted(image for image, error in errors.items() if asks_for_login(error))
    lines = [
        f"warning: no digest was found for {', '.join(sorted(errors))}, "
        "so nodes may run different versions."
    ]
    if denied:
        lines.append(f"The registry has denied access to {', '.join(denied)}.")
    if not headers:  # also without a denial: only admins are told why a look-up has failed
        lines.append(LOGIN_ADVICE)
    elif denied:
        lines.append("Check the image's name, and run `docker login` for its registry.")
    warn("\n  ".join(lines))
