"""Applies changed settings while the daemon runs, and logs which of them need a restart."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

import click
from msgspec.structs import fields, replace

from swarmd.base import logs
from swarmd.base.errors import SwarmError
from swarmd.daemon.backups.scheduler import BackupScheduler
from swarmd.daemon.config import DaemonConfig
from swarmd.daemon.metrics import MetricsServer

log = logging.getLogger("swarmd")

# Settings that a reload applies immediately; all others need a restart.
AT_ONCE = ("log_level", "log_format", "metrics_addr", "backup")


class Reloader:
    """Keeps the current settings, and compares them with new ones."""

    def __init__(
        self,
        config: DaemonConfig,
        read: Callable[[], DaemonConfig],
        metrics: MetricsServer,
        backups: BackupScheduler,
    ) -> None:
        """`read` raises `click.ClickException` for settings that cannot be used."""
        self._config = config
        self._read = read
        self._metrics = metrics
        self._backups = backups

    async def reload(self) -> None:
        """Read the settings again, and apply those that need no restart.

        The log says which settings have changed.
        """
        try:
            wanted = self._read()
        except click.ClickException as error:
            log.error("the configuration was not reloaded: %s", error.format_message())
            return
        changed = [
            field.name
            for field in fields(DaemonConfig)
            if getattr(wanted, field.name) != getattr(self._config, field.name)
        ]
        if "metrics_addr" in changed:
            try:
                await self._metrics.listen(wanted.metrics_addr)
            except (OSError, SwarmError) as error:
                log.error("--metrics-addr %s cannot be used: %s", wanted.metrics_addr, error)
                changed.remove("metrics_addr")
        used = {name: getattr(wanted, name) for name in changed if name in AT_ONCE}
        self._config = replace(self._config, **used)
        logs.setup(self._config.log_level, self._config.log_format)
        self._backups.configure(self._config.backup)
        log.info("configuration reloaded; changed: %s", _names(used))
        if waiting := [name for name in changed if name not in AT_ONCE]:
            log.warning("changed, but used only after a restart: %s", _names(waiting))


def _names(settings: Iterable[str]) -> str:
    return ", ".join(name.replace("_", "-") for name in settings) or "nothing"
