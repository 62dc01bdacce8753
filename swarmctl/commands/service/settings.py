"""The settings of a container that are one plain value, in a flag, a compose file and the API.

One row gives a setting its flag in `service create` and `service update`, its key in compose files,
and its field for `--format`. An empty value means that the setting is not set.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import click
from click import BOOL, STRING

from swarmctl.paramtypes import INT


class Setting(NamedTuple):
    """One setting. `field` is its name in the API's ContainerSpec, `key` that in compose files."""

    field: str
    flag: str
    key: str
    type: click.ParamType[Any]
    help: str
    since: tuple[int, int] | None = None  # the API version, if some supported daemons lack it

    @property
    def zero(self) -> Any:
        """The value that templates show if the setting is not set."""
        return {STRING: "", BOOL: False}.get(self.type, 0)


SETTINGS = (
    Setting("Hostname", "hostname", "hostname", STRING, "Container hostname"),
    Setting("Dir", "workdir", "working_dir", STRING, "Working directory inside the container"),
    Setting("User", "user", "user", STRING, "Username or UID (format: <name|uid>[:<group|gid>])"),
    Setting("StopSignal", "stop-signal", "stop_signal", STRING, "Signal to stop the container"),
    Setting("TTY", "tty", "tty", BOOL, "Allocate a pseudo-TTY"),
    Setting(
        "ReadOnly",
        "read-only",
        "read_only",
        BOOL,
        "Mount the container's root filesystem as read only",
    ),
    Setting("Isolation", "isolation", "isolation", STRING, "Service container isolation mode"),
    Setting(
        "OomScoreAdj",
        "oom-score-adj",
        "oom_score_adj",
        INT,
        "Tune host's OOM preferences (-1000 to 1000)",
        since=(1, 46),
    ),
)
