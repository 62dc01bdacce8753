"""The state of a container as `docker ps` words it. Pure."""

from __future__ import annotations

from typing import Any

from swarmd.classic.engines.enginestate import seconds_of
from swarmd.gocompat.units import age_text


def state_word(state: dict[str, Any]) -> str:
    """Return a container's state in one word, from its inspection."""
    if state.get("Running"):
        if state.get("Paused"):
            return "paused"
        return "restarting" if state.get("Restarting") else "running"
    if state.get("Dead"):
        return "dead"
    return "exited" if seconds_of(str(state.get("StartedAt") or "")) else "created"


def state_text(state: dict[str, Any], now: float) -> str:
    """Return the STATUS column of `docker ps`: "Up 2 minutes", "Exited (0) 3 hours ago"."""
    started = seconds_of(str(state.get("StartedAt") or ""))
    finished = seconds_of(str(state.get("FinishedAt") or ""))
    code = state.get("ExitCode", 0)
    match state_word(state):
        case "paused":
            return f"Up {age_text(now - started)} (Paused)"
        case "restarting":
            return f"Restarting ({code}) {age_text(now - finished)} ago"
        case "running":
            health = _health(state)
            return f"Up {age_text(now - started)}" + (f" ({health})" if health else "")
        case "dead":
            return "Dead"
        case "created":
            return "Created"
    return f"Exited ({code}) {age_text(now - finished)} ago" if finished else ""


def health_word(state: dict[str, Any]) -> str:
    """Return a container's health: healthy, unhealthy, starting or none."""
    return str((state.get("Health") or {}).get("Status") or "none")


def _health(state: dict[str, Any]) -> str:
    if not state.get("Health"):
        return ""
    word = health_word(state)
    return "health: starting" if word == "starting" else word
