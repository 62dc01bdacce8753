"""The search domains and DNS options with which a name such as `db` reaches swarmd. Pure.

Docker's resolver at 127.0.0.11 forwards no name without a dot once the engine is given the option
`ndots`, even with its own default of 0. See docs/decisions/0083-names.md.
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmd.dataplane.dns.resolvconf import SEARCH_DOMAIN, ResolvConf
from swarmd.worker.engine.container import Json

_DEFAULT_NDOTS = "ndots:0"  # Names of the swarm come before those in the search domains.
_NEUTRAL_OPTION = "timeout:5"  # libc's default. An empty list would mean the engine's options.


def requested_settings(host: Json, defaults: ResolvConf) -> ResolvConf:
    """Return the search list and options of a HostConfig, or else the engine's `defaults`."""
    search = host.get("DnsSearch") or defaults.search
    return ResolvConf(
        search=tuple(domain for domain in search if domain not in (".", SEARCH_DOMAIN)),
        options=tuple(host.get("DnsOptions") or defaults.options),
    )


def with_default_ndots(settings: ResolvConf) -> ResolvConf:
    """Return the settings as Docker Engine would write them to a container's resolv.conf."""
    if _ndots(settings):
        return settings
    return replace(settings, options=(*settings.options, _DEFAULT_NDOTS))


def fields_without_ndots(settings: ResolvConf) -> Json:
    """Return the fields of a HostConfig that keep the option `ndots` from the engine."""
    if not (ndots := _ndots(settings)):
        return {}
    others = [option for option in settings.options if option not in ndots]
    return {"DnsOptions": others or [_NEUTRAL_OPTION]}


def fields_for_engine_file(settings: ResolvConf, *, has_embedded_dns: bool) -> Json:
    """Return the fields of the HostConfig for a container whose resolv.conf the engine writes."""
    written = with_default_ndots(settings)
    if not has_embedded_dns:
        return {"DnsOptions": list(written.options)}
    if _ndots(written)[-1] == _DEFAULT_NDOTS:
        return fields_without_ndots(settings)
    return fields_with_search_domain(settings)


def fields_with_search_domain(settings: ResolvConf) -> Json:
    """Return the fields that give each name a dot, until the helper has redirected 127.0.0.11."""
    return {"DnsSearch": [*settings.search, SEARCH_DOMAIN]}


def _ndots(settings: ResolvConf) -> list[str]:
    return [option for option in settings.options if option.startswith("ndots:")]
