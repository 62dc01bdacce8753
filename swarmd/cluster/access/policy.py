"""What a deployer may store: the rights that a spec needs and that the deployer lacks. Pure.

The specs are those that go to the manager, with ids in the place of names. An object is in the
stack that its namespace label names. A new one must also be called `STACK_...`, so that it can take
neither the name of another's object nor an id. Volumes are no objects of the swarm, so only their
names tell whose they are.

See docs/reference/roles.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from swarmd import api
from swarmd.base import labels
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import NAMESPACE_LABEL, VERSION_OF_LABEL
from swarmd.cluster.access.fields import admin_fields
from swarmd.cluster.access.grants import bind_grant, capability_name, is_granted
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.model.tasksocket import is_limited_everywhere

Usable: TypeAlias = api.Secret | api.Config | api.Network
Spec: TypeAlias = api.ServiceSpec | api.NetworkSpec | api.SecretSpec | api.ConfigSpec

ADMIN = "role:admin"
# Docker's API, the managers' port, gossip and VXLAN.
SWARM_PORTS = frozenset((2375, 2376, 2377, 4789, 7946))
# Engines pull from loopback without TLS, so whoever has a registry's port there chooses the images.
REGISTRY_PORT = 5000
UNPRIVILEGED_PORT_MIN = 1024
# Of a service that is checked: characters of its name and host name, and the entries of its lists
# together. The manager's own limits come only after the check.
NAME_LENGTH_MAX, HOSTNAME_LENGTH_MAX, ENTRIES_MAX = 63, 1024, 1000
# Services, tasks and nodes contain copies of these specs, and each must fit into one log entry.
# Else the leader's loops, which serve all stacks, cannot write them.
SERVICE_BYTES_MAX, NETWORK_BYTES_MAX = 256 << 10, 4 << 10

_RESERVED_LABELS = ("swarmd.", "com.docker.swarm.")
_SERVICE_LABELS = frozenset(
    f"swarmd.{name}"
    for name in (
        "depends-on",
        "socket",
        "rebalance",
        "job-size",
        "schedule",
        "schedule-catch-up",
        "schedule-overlap",
        "schedule-timezone",
    )
)
_CONTAINER_LABELS = frozenset(
    (
        labels.LIMITED_SOCKET_LABEL,
        labels.PORT_ADDRESSES_LABEL,
        *(f"swarmd.{name}" for name in labels.PRIVILEGES),
    )
)
# What both Docker and Podman give a container, so that adding them after dropping all adds nothing.
_DEFAULT_CAPABILITIES = frozenset(
    (
        "CHOWN",
        "DAC_OVERRIDE",
        "FOWNER",
        "FSETID",
        "KILL",
        "NET_BIND_SERVICE",
        "SETFCAP",
        "SETGID",
        "SETPCAP",
        "SETUID",
        "SYS_CHROOT",
    )
)
# These act only within the container's own network namespace.
_SYSCTLS = re.compile(
    r"net\.core\.somaxconn|net\.ipv6\.conf\.(all|default|lo)\.disable_ipv6|net\.ipv4\."
    r"(ip_local_port_range|ip_unprivileged_port_start|ping_group_range|tcp_fin_timeout"
    r"|tcp_keepalive_(time|intvl|probes)|tcp_syncookies|tcp_tw_reuse)"
)
# Not `nice` and `rtprio`, with which a process gets ahead of the host's own.
_ULIMITS = frozenset(("core", "cpu", "data", "fsize", "memlock", "nofile", "nproc", "stack"))
# Other drivers and options make the engine, on the host, open an address or a file.
_LOG_DRIVERS = frozenset(("", "json-file", "local", "none"))
_LOG_OPTIONS = frozenset(
    (
        "compress",
        "env",
        "env-regex",
        "labels",
        "labels-regex",
        "max-buffer-size",
        "max-file",
        "max-size",
        "mode",
        "tag",
    )
)
_NETWORK_OPTIONS = frozenset(("encrypted", "com.docker.network.driver.mtu"))
_TMPFS_OPTIONS = re.compile(r'|null|\[(\["(no)?exec"\],?)*\]')
_LOOPBACK_IMAGE = re.compile(r"(?:localhost|127\.[0-9.]+|\[[0:]+1\]):([0-9]{1,5})/", re.IGNORECASE)
_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
# Podman joins the parts of a mount with commas, and splits them again.
_SEPARATOR = re.compile(r'[,"\n]|\{\{')
_NAME_TEMPLATE = re.compile(r"\{\{ *\.(Service|Task)\.Name *\}\}")
_ID_TEMPLATE = re.compile(r"\{\{ *\.(Task\.Slot|Node\.Hostname|(Service|Task|Node)\.ID) *\}\}")


class Need(NamedTuple):
    """A right that something needs.

    `right` is a grant, `stack:NAME` or `role:NAME`. `reason` completes "not allowed: ...".
    """

    right: str
    reason: str


class Facts(Struct, frozen=True):
    """What the swarm has, as far as it matters to one spec."""

    objects: Mapping[str, Usable] = {}
    """The secrets, configs and networks that the spec refers to, by id."""
    services: Sequence[api.ServiceSpec] = ()
    """All services. May be left out unless `names_may_collide`."""
    stacks: frozenset[str] = frozenset()
    """Further stacks, which may have no service yet. May be left out like `services`."""
    ports: frozenset[int] = frozenset()
    """The ports that the swarm itself uses besides `SWARM_PORTS`, and `registry_ports`."""


def stack_of(annotations: api.Annotations) -> str:
    """Return the stack of an object; "" if it is in none."""
    return annotations.labels.get(NAMESPACE_LABEL, "")


def owns(principal: Principal, annotations: api.Annotations) -> bool:
    """Whether an object is in one of the principal's stacks."""
    stack = stack_of(annotations)
    return bool(stack) and stack in principal.stacks


def may_use(principal: Principal, used: Usable) -> bool:
    """Whether an object is the principal's own, or granted. A grant covers all its versions."""
    return principal.role is Role.DEPLOYER and (
        owns(principal, used.spec.annotations) or is_granted(_grant_for(used), principal.grants)
    )


def check_owner(principal: Principal, kind: str, annotations: api.Annotations) -> list[Need]:
    """Return what the principal lacks to change or remove a stored object."""
    if owns(principal, annotations):
        return []
    if stack := stack_of(annotations):
        return [Need(f"stack:{stack}", f"{kind} {annotations.name} is in the stack {stack}")]
    reason = f"{kind} {annotations.name} is in no stack: it has no label {NAMESPACE_LABEL}"
    return [Need(ADMIN, reason)]


def registry_ports(principal: Principal, services: Iterable[api.ServiceSpec]) -> set[int]:
    """Return the ports on loopback from which nodes pull the images of others' services."""
    foreign = (each for each in services if not owns(principal, each.annotations))
    matches = (_LOOPBACK_IMAGE.match(each.task.container.image) for each in foreign)
    return {int(found[1]) for found in matches if found}


def check_size(spec: api.ServiceSpec) -> None:
    """Raise `InvalidArgument` for a spec whose other checks would take much time or memory."""
    container, attachments = spec.task.container, _attachments(spec)
    placement = spec.task.placement
    lists = (container.mounts, attachments, placement.constraints, placement.platforms)
    entries = sum(map(len, lists)) + sum(len(each.aliases) for each in attachments)
    if len(spec.annotations.name) > NAME_LENGTH_MAX:
        raise InvalidArgument(f"name must be {NAME_LENGTH_MAX} characters or fewer")
    if len(container.hostname) > HOSTNAME_LENGTH_MAX:
        raise InvalidArgument(f"the host name must be {HOSTNAME_LENGTH_MAX} characters or fewer")
    if entries > ENTRIES_MAX:
        raise InvalidArgument(
            f"only admins may give a service more than {ENTRIES_MAX} mounts, networks, aliases, "
            "constraints and platforms"
        )
    _check_bytes("service", spec, SERVICE_BYTES_MAX)


def _check_bytes(kind: str, spec: Spec, bytes_max: int) -> None:
    if (size := spec.ByteSize()) > bytes_max:
        raise InvalidArgument(
            f"the {kind}'s spec has {size} bytes, and only admins may give it more than "
            f"{bytes_max}: put large data into configs"
        )


def names_may_collide(principal: Principal, spec: Spec, objects: Mapping[str, Usable]) -> bool:
    """Whether a check of `spec` needs `Facts.services` and `Facts.stacks`, which are costly."""
    names = [spec.annotations.name, spec.annotations.labels.get(VERSION_OF_LABEL, "")]
    if isinstance(spec, api.ServiceSpec):
        names += [_expanded(mount.source, spec) for mount in spec.task.container.mounts]
        networks = (each for each in objects.values() if isinstance(each, api.Network))
        if not all(owns(principal, each.spec.annotations) for each in networks):
            return True
        own = tuple(f"{stack}_" for stack in principal.stacks)
        for attachment in _attachments(spec):
            called = [name for name in _dns_names(attachment, spec) if _is_qualified(name)]
            if not all(name.startswith(own) for name in called):
                return True
            names += called
    return any(name.count("_") > 1 for name in names)


def check_service(
    principal: Principal, spec: api.ServiceSpec, facts: Facts, stored: api.ServiceSpec | None = None
) -> list[Need]:
    """Return what the principal lacks to run `spec`. `stored` is the spec that it replaces."""
    if lacking := check_owner(principal, "service", spec.annotations):
        return lacking
    check, container = _Check(principal, spec.annotations, facts), spec.task.container
    return check.lacking(
        _fields(spec),
        check.own_name("service", None if stored is None else stored.annotations),
        check.labels(spec.annotations.labels, _SERVICE_LABELS),
        check.labels(container.labels, _CONTAINER_LABELS),
        check.dependencies(),
        check.files(container),
        *(check.mount(mount, spec) for mount in container.mounts),
        *(check.attachment(each, spec) for each in _attachments(spec)),
        _ports(spec.endpoint, facts.ports),
        _privilege_labels(container.labels),
        _privileges(container),
        _limits(spec.task),
        _log_driver(spec.task.log_driver),
    )


def check_payload(
    principal: Principal,
    spec: api.SecretSpec | api.ConfigSpec,
    facts: Facts,
    stored: api.Annotations | None = None,
) -> list[Need]:
    """Return what the principal lacks to store a secret or config, or to replace `stored`."""
    kind = "secret" if isinstance(spec, api.SecretSpec) else "config"
    if lacking := check_owner(principal, kind, spec.annotations):
        return lacking
    check = _Check(principal, spec.annotations, facts)
    # Clients, and grants, take a version for the secret that this label names.
    base = spec.annotations.labels.get(VERSION_OF_LABEL, "")
    is_kept = stored is not None and base == stored.labels.get(VERSION_OF_LABEL, "")
    return check.lacking(
        _fields(spec),
        check.own_name(kind, stored),
        check.labels(spec.annotations.labels, {VERSION_OF_LABEL}),
        check.name(kind, base, ADMIN) if base and not is_kept else (),
    )


def check_network(principal: Principal, spec: api.NetworkSpec, facts: Facts) -> list[Need]:
    """Return what the principal lacks to create a network.

    Raises `InvalidArgument` for a spec that is too large.
    """
    _check_bytes("network", spec, NETWORK_BYTES_MAX)
    if lacking := check_owner(principal, "network", spec.annotations):
        return lacking
    check = _Check(principal, spec.annotations, facts)
    return check.lacking(
        _fields(spec),
        check.own_name("network", None),
        check.labels(spec.annotations.labels, ()),
        _network(spec),
    )


class _Check:
    """The checks that depend on who asks, and for which stack."""

    def __init__(self, principal: Principal, annotations: api.Annotations, facts: Facts) -> None:
        self._principal, self._annotations, self._facts = principal, annotations, facts
        self._stack = stack_of(annotations)
        others = {stack_of(each.annotations) for each in facts.services} | facts.stacks
        self._other_stacks = sorted(others - {"", *principal.stacks})
        foreign = [each for each in facts.services if not owns(principal, each.annotations)]
        self._names_of_others = {each.annotations.name.lower() for each in foreign}
        self._networks_of_others = {one.target for each in foreign for one in _attachments(each)}

    def lacking(self, *needs: Iterable[Need]) -> list[Need]:
        grants = self._principal.grants
        return [need for need in dict.fromkeys(chain(*needs)) if not is_granted(need.right, grants)]

    def own_name(self, kind: str, stored: api.Annotations | None) -> Iterator[Need]:
        """An object that an admin has put into the stack keeps whatever name it has."""
        if stored is None or stack_of(stored) != self._stack:
            yield from self.name(kind, self._annotations.name, ADMIN)

    def name(self, kind: str, name: str, right: str) -> Iterator[Need]:
        """`a_b_c` is a name of the stack `a_b` if there is one, and else of the stack `a`."""
        own = self._stack_by_name(name)
        if not own:
            yield Need(right, f"the name of {kind} {name} does not begin with {self._stack}_")
        elif rivals := [each for each in self._claiming(name) if len(each) >= len(own)]:
            yield Need(right, f"the name of {kind} {name} belongs to the stack {rivals[0]}")

    def _stack_by_name(self, name: str) -> str:
        own = (stack for stack in self._principal.stacks if name.startswith(f"{stack}_"))
        return max(own, key=len, default="")

    def _claiming(self, name: str) -> list[str]:
        return [each for each in self._other_stacks if name.lower().startswith(f"{each.lower()}_")]

    def labels(self, found: Mapping[str, str], allowed: Iterable[str]) -> Iterator[Need]:
        for key in found:
            if key.lower().startswith(_RESERVED_LABELS) and key not in allowed:
                yield Need(f"label:{key}", f"the label {key} is reserved")
        if (stack := found.get(NAMESPACE_LABEL, self._stack)) not in self._principal.stacks:
            yield Need(f"stack:{stack}", f"a label {NAMESPACE_LABEL} names the stack {stack}")

    def dependencies(self) -> Iterator[Need]:
        for entry in self._annotations.labels.get(labels.DEPENDS_ON_LABEL, "").split(","):
            name = entry.partition(":")[0].strip()
            if name and not self._stack_by_name(name):
                yield Need(f"service:{name}", f"it depends on the service {name}")

    def _use(self, kind: type[Usable], id: str, name: str) -> Iterator[Need]:
        found, noun = self._facts.objects.get(id), kind.__name__.lower()
        if not isinstance(found, kind):
            yield Need(ADMIN, f"it uses the {noun} {name}, which does not exist")
        elif not owns(self._principal, found.spec.annotations):
            yield Need(_grant_for(found), f"it uses the {noun} {found.spec.annotations.name}")

    def files(self, container: api.ContainerSpec) -> Iterator[Need]:
        """Nodes get secrets and configs by id, so the names in the references do not count."""
        for secret in container.secrets:
            yield from self._use(api.Secret, secret.secret_id, secret.secret_name)
            yield from _plain_path(secret.file.name)
        for config in container.configs:
            yield from self._use(api.Config, config.config_id, config.config_name)
            yield from _plain_path(config.file.name)

    def mount(self, mount: api.Mount, spec: api.ServiceSpec) -> Iterator[Need]:
        types, source = api.Mount.Type, mount.source
        yield from _plain_path(_expanded(mount.target, spec))
        yield from _plain_path(mount.volume_options.subpath)
        if not _TMPFS_OPTIONS.fullmatch(mount.tmpfs_options.options):
            yield Need(ADMIN, f"the tmpfs at {mount.target} has other options than exec and noexec")
        if mount.type == types.BIND:
            yield from self._bind(mount, spec)
        elif mount.type == types.VOLUME:
            yield from self.labels(mount.volume_options.labels, ())
            yield from _volume_driver(mount.volume_options.driver_config)
            yield from self._volume(mount, spec) if source else ()
        elif mount.type == types.CLUSTER:
            yield Need(f"volume:{source}", f"it mounts the cluster volume {source}")
        elif mount.type != types.TMPFS or source:
            yield Need(ADMIN, f"the mount at {mount.target} is no bind, volume or plain tmpfs")

    def _bind(self, mount: api.Mount, spec: api.ServiceSpec) -> Iterator[Need]:
        if mount.source in labels.DOCKER_SOCKETS and is_limited_everywhere(spec):
            yield Need("socket:viewer", "it mounts the Docker socket with a viewer's rights")
        elif mount.source in labels.DOCKER_SOCKETS:
            label = f"{labels.SOCKET_LABEL}=viewer"
            reason = f"it mounts the Docker socket without the service label {label}"
            yield Need(bind_grant(mount.source, False), reason)  # read-only sockets take writes
        else:
            read_only = mount.readonly and not mount.bind_options.readonlynonrecursive
            yield _host_path(mount.source, read_only)

    def _volume(self, mount: api.Mount, spec: api.ServiceSpec) -> Iterator[Need]:
        name = _expanded(mount.source, spec)
        # An id or a slot must not be able to complete the name of another stack.
        after_id = _with_names(mount.source, spec).partition("{{")[2]
        if not _VOLUME_NAME.fullmatch(name) or "_" in after_id:
            yield Need(ADMIN, f"it is not certain which volume {mount.source} is")
            return
        right = f"volume:{name}" if name == mount.source else ADMIN
        own = self._stack_by_name(name)
        if foreign := list(self.name("volume", name, right)):
            yield from foreign
        elif rivals := [each for each in self._claiming(name) if self._is_mounted_by(each, name)]:
            yield Need(right, f"the stack {rivals[0]} uses the volume {name}")
        elif mount.volume_options.labels.get(NAMESPACE_LABEL) != own:
            # With the label, a node checks what an admin or another stack has left under the name.
            option = f"volume-label={NAMESPACE_LABEL}={own}"
            yield Need(right, f"volume {name} is external: its mount lacks {option}")

    def _is_mounted_by(self, stack: str, volume: str) -> bool:
        return any(
            _expanded(mount.source, spec) == volume
            for spec in self._facts.services
            if stack_of(spec.annotations) == stack
            for mount in spec.task.container.mounts
        )

    def attachment(
        self, attachment: api.NetworkAttachmentConfig, spec: api.ServiceSpec
    ) -> Iterator[Need]:
        yield from self._use(api.Network, attachment.target, attachment.target)
        for key in attachment.driver_attachment_opts:
            yield Need(f"network-option:{key}", f"it sets the network option {key}")
        network = self._facts.objects.get(attachment.target)
        if network is None:
            return
        # All of these are names in the DNS of others. `docker stack deploy` adds the short one.
        names, is_own = (
            _dns_names(attachment, spec),
            owns(self._principal, network.spec.annotations),
        )
        if is_own:  # an admin may have put a proxy into it
            is_shared = attachment.target in self._networks_of_others
            names = [name for name in names if is_shared and _is_qualified(name)]
        short = spec.annotations.name.removeprefix(f"{self._stack}_")
        hostname = _expanded(spec.task.container.hostname, spec)
        for name in names:
            if not self._is_free_in_dns(
                name, needs_prefix=not is_own and name not in (short, hostname)
            ):
                where = network.spec.annotations.name
                yield Need(f"alias:{name}", f"it is called {name} in the network {where}")

    def _is_free_in_dns(self, name: str, *, needs_prefix: bool) -> bool:
        if "{{" in name or name.lower().partition(".")[0] in self._names_of_others:
            return False
        if self._stack_by_name(name):
            return not any(self.name("alias", name, ADMIN))
        return not (needs_prefix or "." in name or self._claiming(name))


def _attachments(spec: api.ServiceSpec) -> list[api.NetworkAttachmentConfig]:
    return [*spec.task.networks, *spec.networks]


def _dns_names(attachment: api.NetworkAttachmentConfig, spec: api.ServiceSpec) -> list[str]:
    hostname = _expanded(spec.task.container.hostname, spec)
    return list(filter(None, (*attachment.aliases, hostname)))


def _is_qualified(name: str) -> bool:
    """Whether `name` may be a domain, or the full name of a stack's service."""
    return "." in name or "_" in name or "{{" in name


def _grant_for(used: Usable) -> str:
    annotations = used.spec.annotations
    base = "" if isinstance(used, api.Network) else annotations.labels.get(VERSION_OF_LABEL)
    return f"{type(used).__name__.lower()}:{base or annotations.name}"


def _with_names(text: str, spec: api.ServiceSpec) -> str:
    name = spec.annotations.name
    task = f"{name}.{{{{.Task.Slot}}}}.{{{{.Task.ID}}}}"
    return _NAME_TEMPLATE.sub(lambda found: name if found[1] == "Service" else task, text)


def _expanded(text: str, spec: api.ServiceSpec) -> str:
    """Fill in the templates whose values a deployer cannot choose, with `0` for an id or a slot."""
    return _ID_TEMPLATE.sub("0", _with_names(text, spec)) if "{{" in text else text


def _fields(spec: Spec) -> Iterator[Need]:
    return (Need(ADMIN, f"it sets {field}") for field in admin_fields(spec))


def _plain_path(path: str) -> Iterator[Need]:
    if _SEPARATOR.search(path):
        yield Need(ADMIN, f"the path {path!r} has a comma, a quote or a template")


def _host_path(path: str, read_only: bool) -> Need:
    is_plain = path.startswith("/") and not re.search(r"[:{]", path)
    return Need(
        bind_grant(path, read_only) if is_plain else ADMIN, f"it binds the host path {path}"
    )


def _volume_driver(driver: api.Driver) -> Iterator[Need]:
    name, options = driver.name or "local", dict(driver.options)
    device = options.pop("device", None)
    if name == "local" and device and options == {"type": "none", "o": "bind"}:
        yield _host_path(device, read_only=False)
    elif name != "local" or driver.options:
        yield Need(f"volume-driver:{name}", f"it uses the volume driver {name} or its options")


def _ports(endpoint: api.EndpointSpec, reserved: frozenset[int]) -> Iterator[Need]:
    """A published port takes the traffic of whatever listens on it on the hosts."""
    reserved = reserved | SWARM_PORTS | {REGISTRY_PORT}
    for number in (port.published_port for port in endpoint.ports):
        if number > 65535:  # nodes would cut it to 16 bits
            yield Need(ADMIN, f"it publishes {number}, which is no port")
        elif 0 < number < UNPRIVILEGED_PORT_MIN or number in reserved:
            yield Need(f"port:{number}", f"it publishes the port {number}")


def _privilege_labels(found: Mapping[str, str]) -> Iterator[Need]:
    try:
        privileges = labels.privileges_of(found)
    except ValueError as error:
        yield Need(ADMIN, str(error))
        return
    devices = list(privileges.get("devices", ()))
    for request in privileges.get("gpus", ()):
        devices += map(str, request.get("DeviceIDs", ())) if request.get("Driver") == "cdi" else ()
    for device in devices:
        name = device.partition(":")[0] if device.startswith("/") else device
        yield Need(f"device:{name}", f"it uses the device {name}")
    for name in labels.permissions_for(privileges):
        if name != "devices" and (name != "ipc" or privileges[name] == "host"):
            yield Need(f"privilege:{name}", f"it has the label swarmd.{name}")


def _privileges(container: api.ContainerSpec) -> Iterator[Need]:
    has_none = "ALL" in map(capability_name, container.capability_drop)
    for name in map(capability_name, container.capability_add):
        if not (has_none and name in _DEFAULT_CAPABILITIES):
            yield Need(f"capability:{name}", f"it adds the capability {name}")
    privileges = container.privileges
    for name, is_set in (
        ("credential-spec", privileges.credential_spec.ListFields()),
        ("selinux", privileges.selinux_context.ListFields()),
        ("seccomp", privileges.seccomp.ListFields()),
        ("apparmor", privileges.apparmor.ListFields()),
        ("oom-score-adj", container.oom_score_adj < 0),
    ):
        if is_set:
            yield Need(f"privilege:{name}", f"it changes the setting {name}")


def _limits(task: api.TaskSpec) -> Iterator[Need]:
    for name in task.container.sysctls:
        if not _SYSCTLS.fullmatch(name):
            yield Need(f"sysctl:{name}", f"it sets the sysctl {name}")
    for limit in task.container.ulimits:
        if limit.name not in _ULIMITS:
            yield Need(f"ulimit:{limit.name}", f"it sets the ulimit {limit.name}")
    for resource in task.resources.reservations.generic:  # an engine's runtime adds the device
        kind = resource.named_resource_spec.kind or resource.discrete_resource_spec.kind
        yield Need(f"device:{kind}", f"it reserves the generic resource {kind}")


def _log_driver(driver: api.Driver) -> Iterator[Need]:
    if driver.name not in _LOG_DRIVERS:
        yield Need(f"log-driver:{driver.name}", f"it uses the log driver {driver.name}")
    elif others := sorted(set(driver.options) - _LOG_OPTIONS):
        right = f"log-driver:{driver.name}" if driver.name else ADMIN
        yield Need(right, f"it sets the log option {others[0]}")


def _network(spec: api.NetworkSpec) -> Iterator[Need]:
    driver = spec.driver_config.name
    if driver != "overlay":
        yield Need(f"network-driver:{driver or 'bridge'}", "it is no overlay network")
    for key in set(spec.driver_config.options) - _NETWORK_OPTIONS:
        yield Need(f"network-option:{key}", f"it sets the network option {key}")
    if spec.ipam.driver.name not in ("", "default") or spec.ipam.driver.options:
        yield Need(ADMIN, "it sets an IPAM driver or its options")
    for config in spec.ipam.configs:  # it could hide a network of others, or use up the pool
        yield Need(f"subnet:{config.subnet}", f"it chooses the subnet {config.subnet}")
