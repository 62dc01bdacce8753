"""The options of `service create` and `service update`: names, types and help texts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click
from click import BOOL, STRING

from swarmctl.client import Client
from swarmctl.commands.service.extensions import (
    DEPENDENCY,
    DEVICE,
    GPUS,
    IPC,
    PID,
    SECURITY_OPT,
    STOP_DELAY,
)
from swarmctl.commands.service.paramtypes import (
    ADDRESS,
    BYTES,
    CONFIG,
    CPUS,
    CREDENTIALS,
    DOMAIN,
    ENV,
    FLOAT,
    GENERIC,
    HOST,
    MOUNT,
    NETWORK,
    PORT,
    POSITIVE,
    PREFERENCE,
    SECRET,
    ULIMIT,
    WORDS,
)
from swarmctl.commands.service.settings import SETTINGS
from swarmctl.options import Decorator, Options, combine, complete_words
from swarmctl.paramtypes import DURATION, INT, LABEL, UINT, Parsed

Row = tuple[str, click.ParamType[Any], str]  # name, type, help
LIST = Parsed("list", str)
# Options of these types can be repeated.
_REPEATABLE = (
    *(LIST, LABEL, ENV, ADDRESS, DOMAIN, HOST, GENERIC, PREFERENCE),
    *(ULIMIT, SECRET, CONFIG, NETWORK, PORT, MOUNT, DEPENDENCY, DEVICE, SECURITY_OPT),
)
_SHORT = {
    "detach": "d",
    "env": "e",
    "label": "l",
    "publish": "p",
    "quiet": "q",
    "tty": "t",
    "user": "u",
    "workdir": "w",
}
# Defaults that the daemon applies, so they are only shown in the help.
_DEFAULTS = {
    "limit-pids": "0 = unlimited",
    "max-concurrent": "equal to --replicas",
    "replicas-max-per-node": "0 = unlimited",
}
_CREATE_DEFAULTS = {
    **_DEFAULTS,
    "endpoint-mode": "vip",
    "mode": "replicated",
    "restart-condition": "any",
    "restart-delay": "5s",
    "rollback-delay": "0s",
    "rollback-failure-action": "pause",
    "rollback-max-failure-ratio": "0",
    "rollback-monitor": "5s",
    "rollback-order": "stop-first",
    "rollback-parallelism": "1",
    "schedule-catch-up": "1h",
    "schedule-overlap": "skip",
    "schedule-timezone": "UTC",
    "stop-delay": "2s",
    "stop-grace-period": "10s",
    "update-delay": "0s",
    "update-failure-action": "pause",
    "update-max-failure-ratio": "0",
    "update-monitor": "5s",
    "update-order": "stop-first",
    "update-parallelism": "1",
}
_ORDERS = ("start-first", "stop-first")
_CHOICES = {
    "mode": ("replicated", "global", "replicated-job", "global-job"),
    "restart-condition": ("none", "on-failure", "any"),
    "rollback-failure-action": ("pause", "continue"),
    "rollback-order": _ORDERS,
    "schedule-overlap": ("skip", "replace", "allow"),
    "update-failure-action": ("pause", "continue", "rollback"),
    "update-order": _ORDERS,
}
# Minimum API version of flags that some supported daemons do not know.
SINCE = {"health-start-interval": (1, 44)} | {
    setting.flag: setting.since for setting in SETTINGS if setting.since
}

DETACH: Row = ("detach", BOOL, "Exit immediately instead of waiting for the service to converge")
QUIET: Row = ("quiet", BOOL, "Suppress progress output")
_INIT = "Use an init inside each service container to forward signals and reap processes"
_COMMON: tuple[Row, ...] = (
    DETACH,
    QUIET,
    *((setting.flag, setting.type, setting.help) for setting in SETTINGS),
    ("cap-add", LIST, "Add Linux capabilities"),
    ("cap-drop", LIST, "Drop Linux capabilities"),
    ("credential-spec", CREDENTIALS, "Credential spec for managed service account (Windows only)"),
    ("endpoint-mode", STRING, "Endpoint mode (vip or dnsrr)"),
    ("entrypoint", WORDS, "Overwrite the default ENTRYPOINT of the image"),
    (
        "gpus",
        GPUS,
        'GPUs for each container ("all", a number, "device=ID"); the node must allow it',
    ),
    ("ipc", IPC, 'IPC mode ("host", "none", "shareable", "private"); the node must allow it'),
    ("pid", PID, 'PID namespace ("host", "private"); the node must allow it'),
    ("privileged", BOOL, "Give extended privileges to the containers; the node must allow it"),
    ("health-cmd", STRING, "Command to run to check health"),
    ("health-interval", POSITIVE, "Time between running the check (ms|s|m|h)"),
    ("health-retries", INT, "Consecutive failures needed to report unhealthy"),
    (
        "health-start-interval",
        POSITIVE,
        "Time between running the check during the start period (ms|s|m|h)",
    ),
    (
        "health-start-period",
        POSITIVE,
        "Start period for the container to initialize before counting retries towards unstable "
        "(ms|s|m|h)",
    ),
    ("health-timeout", POSITIVE, "Maximum time to allow one check to run (ms|s|m|h)"),
    ("init", BOOL, _INIT),
    ("limit-cpu", CPUS, "Limit CPUs"),
    ("limit-memory", BYTES, "Limit Memory"),
    ("limit-pids", INT, "Limit maximum number of processes"),
    ("log-driver", STRING, "Logging driver for service"),
    ("log-opt", ENV, "Logging driver options"),
    ("max-concurrent", UINT, "Number of job tasks to run concurrently"),
    ("no-healthcheck", BOOL, "Disable any container-specified HEALTHCHECK"),
    (
        "no-resolve-image",
        BOOL,
        "Do not query the registry to resolve image digest and supported platforms",
    ),
    ("replicas", UINT, "Number of tasks"),
    ("replicas-max-per-node", UINT, "Maximum number of tasks per node"),
    ("reserve-cpu", CPUS, "Reserve CPUs"),
    ("reserve-memory", BYTES, "Reserve Memory"),
    ("restart-condition", STRING, 'Restart when condition is met ("none", "on-failure", "any")'),
    ("restart-delay", DURATION, "Delay between restart attempts (ns|us|ms|s|m|h)"),
    ("restart-max-attempts", UINT, "Maximum number of restarts before giving up"),
    ("restart-window", DURATION, "Window used to evaluate the restart policy (ns|us|ms|s|m|h)"),
    ("rollback-delay", DURATION, "Delay between task rollbacks (ns|us|ms|s|m|h)"),
    ("rollback-failure-action", STRING, 'Action on rollback failure ("pause", "continue")'),
    ("rollback-max-failure-ratio", FLOAT, "Failure rate to tolerate during a rollback"),
    (
        "rollback-monitor",
        DURATION,
        "Duration after each task rollback to monitor for failure (ns|us|ms|s|m|h)",
    ),
    ("rollback-order", STRING, 'Rollback order ("start-first", "stop-first")'),
    (
        "rollback-parallelism",
        UINT,
        "Maximum number of tasks rolled back simultaneously (0 to roll back all at once)",
    ),
    (
        "schedule",
        STRING,
        'Run the job at the times of a cron expression, such as "0 3 * * *"; "" removes it',
    ),
    (
        "schedule-catch-up",
        STRING,
        "Maximum delay after which a missed run is still started (h|m|s)",
    ),
    (
        "schedule-overlap",
        STRING,
        'Action when a run is due while the previous one is in progress ("skip", "replace", '
        '"allow")',
    ),
    ("schedule-timezone", STRING, 'Time zone of the schedule, such as "Europe/Berlin"'),
    ("stop-delay", STOP_DELAY, "Time between taking a task out of service and stopping it (s|m)"),
    (
        "stop-grace-period",
        DURATION,
        "Time to wait before force killing a container (ns|us|ms|s|m|h)",
    ),
    ("update-delay", DURATION, "Delay between updates (ns|us|ms|s|m|h)"),
    ("update-failure-action", STRING, 'Action on update failure ("pause", "continue", "rollback")'),
    ("update-max-failure-ratio", FLOAT, "Failure rate to tolerate during an update"),
    (
        "update-monitor",
        DURATION,
        "Duration after each task update to monitor for failure (ns|us|ms|s|m|h)",
    ),
    ("update-order", STRING, 'Update order ("start-first", "stop-first")'),
    (
        "update-parallelism",
        UINT,
        "Maximum number of tasks updated simultaneously (0 to update all at once)",
    ),
    ("with-registry-auth", BOOL, "Send registry authentication details to swarm agents"),
)
_CREATE: tuple[Row, ...] = (
    ("config", CONFIG, "Specify configurations to expose to the service"),
    ("constraint", LIST, "Placement constraints"),
    ("container-label", LABEL, "Container labels"),
    ("depends-on", DEPENDENCY, 'Wait for a service to be "started", "healthy" or "completed"'),
    ("device", DEVICE, "Add a host device to the containers; the node must allow it"),
    ("security-opt", SECURITY_OPT, "Security options; the node must allow them"),
    ("dns", ADDRESS, "Set custom DNS servers"),
    ("dns-option", LIST, "Set DNS options"),
    ("dns-search", DOMAIN, "Set custom DNS search domains"),
    ("env", ENV, "Set environment variables"),
    ("env-file", LIST, "Read in a file of environment variables"),
    ("generic-resource", GENERIC, "User defined resources"),
    ("group", LIST, "Set one or more supplementary user groups for the container"),
    ("host", HOST, "Set one or more custom host-to-IP mappings (host:ip)"),
    ("label", LABEL, "Service labels"),
    ("mode", STRING, 'Service mode ("replicated", "global", "replicated-job", "global-job")'),
    ("mount", MOUNT, "Attach a filesystem mount to the service"),
    ("name", STRING, "Service name"),
    ("network", NETWORK, "Network attachments"),
    ("placement-pref", PREFERENCE, "Add a placement preference"),
    ("publish", PORT, "Publish a port as a node port"),
    ("secret", SECRET, "Specify secrets to expose to the service"),
    ("sysctl", LIST, "Sysctl options"),
    ("ulimit", ULIMIT, "Ulimit options"),
)
_UPDATE: tuple[Row, ...] = (
    ("args", WORDS, "Service command args"),
    ("config-add", CONFIG, "Add or update a config file on a service"),
    ("config-rm", LIST, "Remove a configuration file"),
    ("constraint-add", LIST, "Add or update a placement constraint"),
    ("constraint-rm", LIST, "Remove a constraint"),
    ("container-label-add", LABEL, "Add or update a container label"),
    ("container-label-rm", LIST, "Remove a container label by its key"),
    ("depends-on-add", DEPENDENCY, "Add or update a service to wait for"),
    ("depends-on-rm", DEPENDENCY, "Remove a service to wait for"),
    ("device-add", DEVICE, "Add or update a host device"),
    ("device-rm", DEVICE, "Remove a host device by its path on the host"),
    ("security-opt-add", SECURITY_OPT, "Add a security option"),
    ("security-opt-rm", SECURITY_OPT, "Remove a security option"),
    ("dns-add", ADDRESS, "Add or update a custom DNS server"),
    ("dns-option-add", LIST, "Add or update a DNS option"),
    ("dns-option-rm", LIST, "Remove a DNS option"),
    ("dns-rm", LIST, "Remove a custom DNS server"),
    ("dns-search-add", DOMAIN, "Add or update a custom DNS search domain"),
    ("dns-search-rm", LIST, "Remove a DNS search domain"),
    ("env-add", ENV, "Add or update an environment variable"),
    ("env-rm", LIST, "Remove an environment variable"),
    ("force", BOOL, "Force update even if no changes require it"),
    ("generic-resource-add", GENERIC, "Add a Generic resource"),
    ("generic-resource-rm", LIST, "Remove a Generic resource"),
    ("group-add", LIST, "Add an additional supplementary user group to the container"),
    ("group-rm", LIST, "Remove a previously added supplementary user group from the container"),
    ("host-add", HOST, 'Add a custom host-to-IP mapping ("host:ip")'),
    ("host-rm", LIST, 'Remove a custom host-to-IP mapping ("host:ip")'),
    ("image", STRING, "Service image tag"),
    ("label-add", LABEL, "Add or update a service label"),
    ("label-rm", LIST, "Remove a label by its key"),
    ("mount-add", MOUNT, "Add or update a mount on a service"),
    ("mount-rm", LIST, "Remove a mount by its target path"),
    ("network-add", NETWORK, "Add a network"),
    ("network-rm", LIST, "Remove a network"),
    ("placement-pref-add", PREFERENCE, "Add a placement preference"),
    ("placement-pref-rm", PREFERENCE, "Remove a placement preference"),
    ("publish-add", PORT, "Add or update a published port"),
    ("publish-rm", PORT, "Remove a published port by its target port"),
    ("rollback", BOOL, "Rollback to previous specification"),
    ("secret-add", SECRET, "Add or update a secret on a service"),
    ("secret-rm", LIST, "Remove a secret"),
    ("sysctl-add", LIST, "Add or update a Sysctl option"),
    ("sysctl-rm", LIST, "Remove a Sysctl option"),
    ("ulimit-add", ULIMIT, "Add or update a ulimit option"),
    ("ulimit-rm", LIST, "Remove a ulimit option"),
)


def _option(row: Row, defaults: Mapping[str, str]) -> Decorator[Any]:
    name, kind, text = row
    names = [f"--{name}", *([f"-{_SHORT[name]}"] if name in _SHORT else [])]
    text += f".  [default: {defaults[name]}]" if name in defaults else "."
    if kind is BOOL:
        return click.option(*names, is_flag=True, help=text)
    complete = complete_words(*_CHOICES.get(name, ()))
    multiple = kind in _REPEATABLE
    return click.option(*names, type=kind, multiple=multiple, shell_complete=complete, help=text)


def require_api_versions(client: Client, options: Options) -> None:
    """Raise CliError if the daemon's API is too old for an option that was used."""
    for name, version in SINCE.items():
        if name in options.changed:
            client.require(f'"--{name}"', version)


detach_option = _option(DETACH, {})
quiet_option = _option(QUIET, {})
create_options = combine(*(_option(row, _CREATE_DEFAULTS) for row in sorted((*_COMMON, *_CREATE))))
update_options = combine(*(_option(row, _DEFAULTS) for row in sorted((*_COMMON, *_UPDATE))))
