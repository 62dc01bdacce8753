"""`swarmctl info`: facts about client and server, mainly the swarm's section."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import click

from swarmctl import __version__, schemas
from swarmctl.clickext import Command
from swarmctl.client import DEFAULT_API_VERSION, Client
from swarmctl.commands.swarm import permanent_tokens
from swarmctl.commands.token_rotation import reminders
from swarmctl.errors import CliError, ConnectError
from swarmctl.options import format_option, pass_client
from swarmctl.output import TEMPLATE_EXIT_CODE, echo, parse, print_typed, warn
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.units import age_text, size_text

Info = Mapping[str, Any]
# What a template gets for the swarm if the daemon could not be reached.
_NO_SWARM = {
    "NodeID": "",
    "NodeAddr": "",
    "LocalNodeState": "",
    "ControlAvailable": False,
    "Error": "",
    "RemoteManagers": None,
}


@click.command(cls=Command)
@format_option("-f")
@pass_client
def info(client: Client, output_format: str) -> None:
    """Display system-wide information."""
    form = output_format
    if form:
        _by_template(client, form)
        return
    context = client.endpoint.context
    echo("Client:")
    echo(f" Version:    {__version__}")
    echo(f" Context:    {context}")
    echo(f" Debug Mode: {_word(_debug())}")
    echo()
    echo("Server:")
    try:
        info = client.get("/info").json()
    except ConnectError:
        raise
    except CliError as error:
        warn("ERROR:", error.message)
        raise CliError("errors pretty printing info") from None
    lines, tokens = _server(info), list[str]()
    if (info.get("Swarm") or {}).get("Managers") and _is_swarmd(client):
        lines, tokens = with_quorum(lines, _unreachable(client)), _token_warnings(client, info)
    for line in lines:
        echo(line)
    echo()
    for warning in info.get("Warnings") or ():
        warn(warning)
    for warning in tokens:
        warn(f"WARNING: {warning}")


def _debug() -> bool:
    return bool(click.get_current_context().find_root().params["debug"])


def _token_warnings(client: Client, info: Info) -> list[str]:
    """Return warnings about join tokens.

    They say why nodes cannot join now with tokens from `token create`, and which permanent tokens
    should be replaced.
    """
    try:
        response = client.get("/swarmd/tokens").json()
    except CliError:
        return []
    warnings = list(response["Warnings"]) if response["Tokens"] else []
    cluster = info["Swarm"].get("Cluster") or {}
    if permanent_tokens(cluster) != "deny":
        labels = cluster.get("Spec", {}).get("Labels") or {}
        warnings += reminders(labels, response.get("PermanentSince") or {}, time.time())
    return warnings


def _is_swarmd(client: Client) -> bool:
    """Whether the daemon is swarmd.

    The responses of a Docker Engine are shown as docker shows them.
    """
    try:
        components = client.get("/version").json().get("Components")
    except CliError:
        return False
    return any(component.get("Name") == "swarmd" for component in components or ())


def _unreachable(client: Client) -> int:
    """Return how many managers the leader cannot reach now; 0 if unknown."""
    query = {"filters": json.dumps({"role": ["manager"]})}
    try:
        nodes = client.get("/nodes", query).json()
    except CliError:
        return 0
    known = [node["ManagerStatus"] for node in nodes if node.get("ManagerStatus")]
    return sum(status.get("Reachability") != "reachable" for status in known)


def with_quorum(lines: Iterable[str], unreachable: int) -> Iterator[str]:
    """Yield `lines`, and after the number of managers a line that says how many may fail."""
    mark = "  Managers: "
    for line in lines:
        yield line
        if line.startswith(mark):
            yield f"  Quorum: {quorum_margin(int(line.removeprefix(mark)), unreachable)}"


def quorum_margin(managers: int, unreachable: int = 0) -> str:
    """Describe how many managers are needed and how many may fail.

    Adds advice for an even number of managers.
    """
    quorum = managers // 2 + 1
    if managers - unreachable < quorum:
        return (
            f"lost: {unreachable} of {managers} managers unreachable, {quorum} are needed "
            "(swarmctl recover --dry-run shows what is left)"
        )
    spare = managers - unreachable - quorum or "none"
    text = f"{quorum} of {managers} managers, "
    if unreachable:
        text += f"{unreachable} unreachable: {spare} of the others can be lost"
    else:
        text += f"{spare} can be lost"
    if managers % 2 == 0:
        text += f" (an even number is no safer than {managers - 1}: add one, or demote one)"
    elif managers == 1:
        text += " (three can lose one)"
    return text


def _by_template(client: Client, form: str) -> None:
    client_info = {
        "Debug": _debug(),
        "Version": __version__,
        "DefaultAPIVersion": DEFAULT_API_VERSION,
        "Context": client.endpoint.context,
        "Plugins": [],
        "Warnings": None,
    }
    try:
        template = parse("{{json .}}" if form == "json" else form)
    except CliError as error:
        raise CliError(error.message, TEMPLATE_EXIT_CODE) from None
    info: dict[str, Any] = {"Swarm": _NO_SWARM}
    connect_error: ConnectError | None = None
    try:
        info = dict(client.get("/info").json())
    except ConnectError as error:
        connect_error = error
    except CliError as error:
        warn(error.message)
        info["ServerErrors"] = [error.message]
    print_typed(template, schemas.typed({**info, "ClientInfo": client_info}, schemas.INFO))
    if connect_error is not None:
        raise connect_error


def _word(value: object) -> str:
    """Return a value as Go prints it; None counts as false."""
    return str(bool(value)).lower() if isinstance(value, bool | None) else str(value)


def _filled(label: str, value: object) -> list[str]:
    return [f" {label}: {value}"] if value else []


def _server(info: Info) -> Iterator[str]:
    yield from _counts(info)
    yield from _plugins(info)
    swarm = info.get("Swarm") or {}
    yield f" Swarm: {swarm.get('LocalNodeState', '')}"
    yield from swarm_lines(swarm)
    yield from _runtimes(info)
    yield from _host(info)
    yield from _settings(info)


def _counts(info: Info) -> Iterator[str]:
    yield f" Containers: {info.get('Containers', 0)}"
    for word in ("Running", "Paused", "Stopped"):
        yield f"  {word}: {info.get('Containers' + word, 0)}"
    yield f" Images: {info.get('Images', 0)}"
    yield from _filled("Server Version", info.get("ServerVersion"))
    yield from _filled("Storage Driver", info.get("Driver"))
    for key, value in info.get("DriverStatus") or ():
        yield f"  {key}: {value}"
    yield from _filled("Logging Driver", info.get("LoggingDriver"))
    yield from _filled("Cgroup Driver", info.get("CgroupDriver"))
    yield from _filled("Cgroup Version", info.get("CgroupVersion"))


def _plugins(info: Info) -> Iterator[str]:
    plugins = info.get("Plugins") or {}
    yield " Plugins:"
    for kind in ("Volume", "Network", "Authorization", "Log"):
        names = plugins.get(kind) or ()
        if names or kind != "Authorization":
            yield f"  {kind}: {' '.join(names)}"
    for title, key in (("CDI spec directories", "CDISpecDirs"),):
        if info.get(key):
            yield f" {title}:"
            yield from (f"  {entry}" for entry in info[key])
    if info.get("DiscoveredDevices"):
        yield " Discovered Devices:"
        for device in info["DiscoveredDevices"]:
            yield f"  {device.get('Source', '')}: {device.get('ID', '')}"


def swarm_lines(swarm: Info) -> Iterator[str]:
    """Yield the lines that `info` shows below `Swarm:`.

    Yields none for a node that is locked or not in a swarm.
    """
    if swarm.get("LocalNodeState") in ("inactive", "locked"):
        return
    yield f"  NodeID: {swarm.get('NodeID', '')}"
    if swarm.get("Error"):
        yield f"  Error: {swarm['Error']}"
    manager = bool(swarm.get("ControlAvailable"))
    yield f"  Is Manager: {_word(manager)}"
    healthy = not swarm.get("Error") and swarm.get("LocalNodeState") != "error"
    if swarm.get("Cluster") and manager and healthy:
        yield from _cluster(swarm, swarm["Cluster"])
    if backups := swarm.get("Backups"):
        yield f"  Backups: {backups['Schedule']} ({backups['TimeZone']})"
        yield f"   Last: {backups['Last'] or 'none'} {backups['LastFile']}".rstrip()
        yield f"   Next: {backups['Next']}"
    yield f"  Node Address: {swarm.get('NodeAddr', '')}"
    addresses = sorted(entry.get("Addr", "") for entry in swarm.get("RemoteManagers") or ())
    if addresses:
        yield "  Manager Addresses:"
        yield from (f"   {address}" for address in addresses)


def _cluster(swarm: Info, cluster: Info) -> Iterator[str]:
    spec = cluster.get("Spec") or {}
    raft, ca = spec.get("Raft") or {}, spec.get("CAConfig") or {}
    yield f"  ClusterID: {cluster.get('ID', '')}"
    yield f"  Managers: {swarm.get('Managers', 0)}"
    yield f"  Nodes: {swarm.get('Nodes', 0)}"
    pools = cluster.get("DefaultAddrPool")
    if pools is not None:
        yield "  Default Address Pool: " + "".join(f"{pool}  " for pool in pools)
        yield f"  SubnetSize: {cluster.get('SubnetSize', 0)}"
    if cluster.get("DataPathPort", 0) > 0:
        yield f"  Data Path Port: {cluster['DataPathPort']}"
    yield "  Orchestration:"
    limit = (spec.get("Orchestration") or {}).get("TaskHistoryRetentionLimit") or 0
    yield f"   Task History Retention Limit: {limit}"
    yield "  Raft:"
    yield f"   Snapshot Interval: {raft.get('SnapshotInterval', 0)}"
    if raft.get("KeepOldSnapshots") is not None:
        yield f"   Number of Old Snapshots to Retain: {raft['KeepOldSnapshots']}"
    yield f"   Heartbeat Tick: {raft.get('HeartbeatTick', 0)}"
    yield f"   Election Tick: {raft.get('ElectionTick', 0)}"
    yield "  Dispatcher:"
    heartbeat = (spec.get("Dispatcher") or {}).get("HeartbeatPeriod", 0)
    yield f"   Heartbeat Period: {age_text(heartbeat / SECOND)}"
    yield from _ca(ca)
    locked = (spec.get("EncryptionConfig") or {}).get("AutoLockManagers", False)
    yield f"  Autolock Managers: {_word(locked)}"
    yield f"  Root Rotation In Progress: {_word(cluster.get('RootRotationInProgress', False))}"


def _ca(ca: Info) -> Iterator[str]:
    yield "  CA Configuration:"
    yield f"   Expiry Duration: {age_text(ca.get('NodeCertExpiry', 0) / SECOND)}"
    yield f"   Force Rotate: {ca.get('ForceRotate', 0)}"
    certificate = (ca.get("SigningCACert") or "").strip()
    if certificate:
        yield f"   Signing CA Certificate: \n{certificate}\n"
    if ca.get("ExternalCAs"):
        yield "   External CAs:"
        for entry in ca["ExternalCAs"]:
            yield f"     {entry.get('Protocol', '')}: {entry.get('URL', '')}"


def _runtimes(info: Info) -> Iterator[str]:
    if info.get("Runtimes"):
        yield f" Runtimes: {' '.join(sorted(info['Runtimes']))}"
        yield f" Default Runtime: {info.get('DefaultRuntime', '')}"
    if info.get("OSType") != "linux":
        return
    yield f" Init Binary: {info.get('InitBinary', '')}"
    for word in ("Containerd", "Runc", "Init"):
        commit = (info.get(f"{word}Commit") or {}).get("ID", "")
        yield f" {word.lower()} version: {commit}"
    options = info.get("SecurityOptions") or ()
    if options:
        yield " Security Options:"
    for option in options:
        fields = dict(part.partition("=")[::2] for part in option.split(","))
        yield f"  {fields.get('name') or option}"
        if "profile" in fields:
            yield f"   Profile: {fields['profile']}"


def _host(info: Info) -> Iterator[str]:
    yield from _filled("Kernel Version", info.get("KernelVersion"))
    yield from _filled("Operating System", info.get("OperatingSystem"))
    yield from _filled("OSType", info.get("OSType"))
    yield from _filled("Architecture", info.get("Architecture"))
    yield f" CPUs: {info.get('NCPU', 0)}"
    yield f" Total Memory: {size_text(info.get('MemTotal', 0))}"
    yield from _filled("Name", info.get("Name"))
    yield from _filled("ID", info.get("ID"))
    yield f" Docker Root Dir: {info.get('DockerRootDir', '')}"
    yield f" Debug Mode: {_word(info.get('Debug', False))}"
    if info.get("Debug"):
        yield f"  File Descriptors: {info.get('NFd', 0)}"
        yield f"  Goroutines: {info.get('NGoroutines', 0)}"
        yield f"  System Time: {info.get('SystemTime', '')}"
        yield f"  EventsListeners: {info.get('NEventsListener', 0)}"


def _settings(info: Info) -> Iterator[str]:
    yield from _filled("HTTP Proxy", info.get("HttpProxy"))
    yield from _filled("HTTPS Proxy", info.get("HttpsProxy"))
    yield from _filled("No Proxy", info.get("NoProxy"))
    if info.get("Labels"):
        yield " Labels:"
        yield from (f"  {label}" for label in info["Labels"])
    yield f" Experimental: {_word(info.get('ExperimentalBuild', False))}"
    registry = info.get("RegistryConfig") or {}
    ranges, indexes = registry.get("InsecureRegistryCIDRs"), registry.get("IndexConfigs")
    if ranges or indexes:
        yield " Insecure Registries:"
        for index in (indexes or {}).values():
            if not index.get("Secure"):
                yield f"  {index.get('Name', '')}"
        yield from (f"  {entry}" for entry in ranges or ())
    if registry.get("Mirrors"):
        yield " Registry Mirrors:"
        yield from (f"  {mirror}" for mirror in registry["Mirrors"])
    yield f" Live Restore Enabled: {_word(info.get('LiveRestoreEnabled', False))}"
    yield from _filled("Product License", info.get("ProductLicense"))
    if info.get("DefaultAddressPools"):
        yield " Default Address Pools:"
        for pool in info["DefaultAddressPools"]:
            yield f"   Base: {pool.get('Base', '')}, Size: {pool.get('Size', 0)}"
