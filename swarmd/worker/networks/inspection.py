"""The engine's inspection of a container, as the typed value that decisions on networks read."""

from __future__ import annotations

from enum import Enum, auto
from http import HTTPStatus
from ipaddress import IPv4Address, IPv4Interface

from msgspec import Struct

from swarmd.cluster.model.networks import OVERLAY_PREFIX, original_of
from swarmd.dataplane.dns.resolvconf import RESOLV_CONF
from swarmd.dataplane.protocol import mac_of
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import JsonClient, segment
from swarmd.worker.engine.container import Json
from swarmd.worker.engine.ownership import task_by_name

# As in a HostConfig: {"80/tcp": [{"HostIp": "", "HostPort": "8080"}]}.
PortBindings = dict[str, list[dict[str, str | None]] | None]


class RunState(Enum):
    """Whether a container has processes and interfaces."""

    CREATED = auto()  # It has never run.
    RUNNING = auto()  # It has both, also while it is paused.
    RESTARTING = auto()  # The engine calls it running, but it has neither.
    STOPPING = auto()  # It no longer runs, but may still have its interfaces.
    EXITED = auto()


class EndpointSettings(Struct, frozen=True):
    """A container's settings in one network, from a request or from an inspection."""

    static_address: str = ""  # The IPv4 address that was asked for.
    interface: IPv4Interface | None = None  # The address that the running container has.
    mac: str | None = None  # None if it follows from the address.
    aliases: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()  # (alias, name), in lower case
    json: Json = {}  # Only for passing on to the engine.

    @classmethod
    def parse(cls, json: Json) -> EndpointSettings:
        """Read Docker's `EndpointSettings`. Raises `ValueError` for a malformed address."""
        static = (json.get("IPAMConfig") or {}).get("IPv4Address") or ""
        current, mac = json.get("IPAddress"), str(json.get("MacAddress") or "").lower()
        is_derived = mac and (static or current) and mac == mac_of(IPv4Address(static or current))
        # A link is "NAME:ALIAS" or "/NAME:/CONTAINER/ALIAS".
        links = (link.lower().split(":", 1) for link in json.get("Links") or () if ":" in link)
        return cls(
            static_address=static,
            interface=IPv4Interface((current, json.get("IPPrefixLen") or 32)) if current else None,
            mac=mac if mac and not is_derived else None,
            aliases=tuple(json.get("Aliases") or ()),
            links=tuple((alias.rpartition("/")[2], name.lstrip("/")) for name, alias in links),
            json=json,
        )

    @property
    def address(self) -> str:
        """The IPv4 address; "" if the engine does not tell it, as Podman for stopped containers."""
        return self.static_address or (str(self.interface.ip) if self.interface else "")


class Endpoint(Struct, frozen=True):
    """A container's place in one of the engine's networks."""

    name: str  # The engine's name for the network.
    settings: EndpointSettings = EndpointSettings()

    @property
    def network_id(self) -> str:
        """The id of the swarm's network; "" for a network that only the engine knows."""
        original = original_of(self.name)
        return original[1] if original else ""

    @property
    def is_overlay(self) -> bool:
        """True in an overlay network of the swarm."""
        return bool(self.network_id) and self.name.startswith(OVERLAY_PREFIX)


class Inspection(Struct, frozen=True):
    """A container as the engine has it. It has no field for labels, which any image can set."""

    id: str
    name: str
    state: RunState
    endpoints: tuple[Endpoint, ...] = ()
    hostname: str = ""
    is_task: bool = False
    started_at: str = ""  # It differs for each run.
    has_restart_policy: bool = False
    failed_on_network: bool = False  # The engine blames a network for the last failed start.
    port_bindings: PortBindings = {}  # What the engine was told to publish by `--publish`.
    publish_all: tuple[str, ...] = ()  # Likewise by `--publish-all`, such as "80/tcp".
    engine_publishes: bool = False  # The engine has bound ports for this run.
    dns_servers: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    resolv_conf: str = ""  # The host's file that is mounted in place of the engine's resolv.conf.
    json: Json = {}  # Only for `EngineNetworks`, `Endpoints` and the adoption.

    @classmethod
    def parse(cls, json: Json) -> Inspection:
        """Read the response to GET /containers/ID/json, of Docker Engine or Podman."""
        config, host, network, state = (
            json.get(part) or {} for part in ("Config", "HostConfig", "NetworkSettings", "State")
        )
        mounts = {mount["Destination"]: mount.get("Source") for mount in json.get("Mounts") or ()}
        exposed = tuple(config.get("ExposedPorts") or ())
        return cls(
            id=json["Id"],
            name=json["Name"].removeprefix("/"),
            state=run_state(state),
            endpoints=endpoints_of(json),
            hostname=config.get("Hostname") or "",
            is_task=bool(task_by_name({"Labels": config.get("Labels"), "Names": [json["Name"]]})),
            started_at=state.get("StartedAt") or "",
            has_restart_policy=((host.get("RestartPolicy") or {}).get("Name") or "no") != "no",
            failed_on_network="network" in (state.get("Error") or ""),
            port_bindings=host.get("PortBindings") or {},
            publish_all=exposed if host.get("PublishAllPorts") else (),
            engine_publishes=any((network.get("Ports") or {}).values()),
            dns_servers=tuple(host.get("Dns") or ()),
            dns_search=tuple(host.get("DnsSearch") or ()),
            resolv_conf=mounts.get(RESOLV_CONF) or "",
            json=json,
        )

    @property
    def is_started(self) -> bool:
        """True if the container runs, or if the engine is about to run it again."""
        return self.state in (RunState.RUNNING, RunState.RESTARTING)

    @property
    def swarm_endpoints(self) -> dict[str, Endpoint]:
        """The endpoints in the swarm's networks, by the id of the network."""
        return {endpoint.network_id: endpoint for endpoint in self.endpoints if endpoint.network_id}


def run_state(state: Json) -> RunState:
    """Read the field `State` of an inspection."""
    if state.get("Running"):
        return RunState.RESTARTING if state.get("Restarting") else RunState.RUNNING
    at_rest = {"created": RunState.CREATED, "exited": RunState.EXITED}
    return at_rest.get(state.get("Status", ""), RunState.STOPPING)


def endpoints_of(container: Json) -> tuple[Endpoint, ...]:
    """Return the endpoints in an inspection, or in an entry of GET /containers/json."""
    networks = (container.get("NetworkSettings") or {}).get("Networks") or {}
    return tuple(
        Endpoint(name, EndpointSettings.parse(json or {})) for name, json in networks.items()
    )


def container_of_event(event: Json) -> str:
    """Return the id of the container in an event of a container, or of its (dis)connection."""
    actor = event.get("Actor") or {}
    # The attributes of a container's own event are its labels.
    attributes = actor.get("Attributes") or {} if event.get("Type") == "network" else {}
    return str(attributes.get("container") or actor.get("ID") or "")


async def inspect_container(calls: JsonClient, name_or_id: str) -> Inspection | None:
    """Ask the engine for a container; None if there is none. Raises `HTTPError`."""
    try:
        return Inspection.parse(await calls.get(f"/containers/{segment(name_or_id)}/json"))
    except HTTPError as error:
        if error.status == HTTPStatus.NOT_FOUND:
            return None
        raise
