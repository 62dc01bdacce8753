"""Converts an engine's description of a container to a `Container`. No I/O."""

from __future__ import annotations

import signal
from collections.abc import Mapping
from typing import Any

from swarmd import api
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time
from swarmd.worker.engine.base import Container, Health, Phase

_HEALTH = {"healthy": Health.HEALTHY, "unhealthy": Health.UNHEALTHY}
_PROTOCOLS = {
    "tcp": api.PortConfig.Protocol.TCP,
    "udp": api.PortConfig.Protocol.UDP,
    "sctp": api.PortConfig.Protocol.SCTP,
}


def container_of(info: Mapping[str, Any]) -> Container:
    """Create a Container from the response to GET /containers/<name>/json."""
    state = info.get("State") or {}
    phase = _phase(str(state.get("Status") or ""))
    return Container(
        phase,
        _health(info, state, phase),
        id=str(info.get("Id") or ""),
        pid=int(state.get("Pid") or 0),
        exit_code=int(state.get("ExitCode") or 0),
        out_of_memory=state.get("OOMKilled") is True,
        health_output=_health_output(state),
        ports=ports_of((info.get("NetworkSettings") or {}).get("Ports") or {}),
    )


def stopped_from_outside(info: Mapping[str, Any], events: list[dict[str, Any]]) -> bool:
    """True if the container's `events` show that it was told to stop, as by `docker stop`.

    Other signals, such as the HUP that makes a server read its settings, do not count.
    """
    name = str((info.get("Config") or {}).get("StopSignal") or "TERM").upper().removeprefix("SIG")
    stop_signals = {str(int(getattr(signal, f"SIG{name}", 0)) or name), str(int(signal.SIGTERM))}
    for event in reversed(events):
        if event["Action"] == "start":  # what came before belongs to an earlier run
            break
        if event["Action"] == "kill" and event["Actor"]["Attributes"].get("signal") in stop_signals:
            return True
    return False


def finished_at(info: Mapping[str, Any]) -> float | None:
    """Return when a container ended, in seconds since the epoch; None if that is unknown."""
    time = parse_time(str(info["State"].get("FinishedAt") or ""))
    return time / SECOND if time is not None and time > 0 else None


def _phase(status: str) -> Phase:
    match status:
        case "created" | "configured" | "initialized":  # the last two are Podman's
            return Phase.CREATED
        case "exited" | "dead" | "removing" | "stopped":
            return Phase.ENDED
        case _:  # running, paused, restarting, stopping
            return Phase.RUNNING


def _health(info: Mapping[str, Any], state: Mapping[str, Any], phase: Phase) -> Health:
    test = ((info.get("Config") or {}).get("Healthcheck") or {}).get("Test") or []
    if not test or test[0] == "NONE":
        return Health.UNCHECKED
    if phase is not Phase.RUNNING:
        return Health.PENDING  # engines call every ended container unhealthy
    return _HEALTH.get(str((state.get("Health") or {}).get("Status")), Health.PENDING)


def _health_output(state: Mapping[str, Any]) -> str:
    failures = [
        probe for probe in (state.get("Health") or {}).get("Log") or [] if probe.get("ExitCode")
    ]
    return str(failures[-1].get("Output") or "") if failures else ""


def ports_of(found: Mapping[str, Any]) -> tuple[api.PortConfig, ...]:
    """Return the published ports. A port published for both IPv4 and IPv6 is listed once."""
    ports = {}
    for name, bindings in found.items():
        port, _, protocol = name.partition("/")
        if protocol not in _PROTOCOLS or not port.isdecimal():
            continue
        for binding in bindings or []:
            published = int(binding.get("HostPort") or 0)
            ports[port, protocol, published] = api.PortConfig(
                protocol=_PROTOCOLS[protocol],
                target_port=int(port),
                published_port=published,
                publish_mode=api.PortConfig.PublishMode.HOST,
            )
    return tuple(ports[key] for key in sorted(ports))
