"""Decides what a deployer may store. Each check returns all the rights that are missing. No I/O.

The specs are checked as they go to the manager, with ids in place of names. An object belongs to
the stack that its namespace label names. A new object must also be called `STACK_...`, so that its
name cannot match an id or another stack's object. Volumes are not swarm objects, so their owner is
derived from their name alone.

See docs/reference/roles.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import cached_property
from itertools import chain
from typing import NamedTuple, TypeAlias

from swarmd import api
from swarmd.base import images, labels
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import NAMESPACE_LABEL, VERSION_OF_LABEL
from swarmd.cluster.access import quota
from swarmd.cluster.access.fields import ID_TEMPLATE, NAME_TEMPLATE, TEMPLATE, admin_fields
from swarmd.cluster.access.grants import (
    bind_grant,
    capability_name,
    is_grantable,
    is_granted,
    limit_of,
)
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.access.profile import Networks, attachments, stack_of
from swarmd.cluster.access.users import USERS
from swarmd.cluster.model.tasksocket import is_limited_everywhere
from swarmd.cluster.model.volumes import BINDINGS
from swarmd.cluster.store.view import View

Usable: TypeAlias = api.Secret | api.Config | api.Network
Spec: TypeAlias = api.ServiceSpec | api.NetworkSpec | api.SecretSpec | api.ConfigSpec

ADMIN = "role:admin"
# The range of automatically assigned ports: managers use it for the routing mesh, and hosts use it
# for ports in `host` mode.
_MESH_PORTS, _HOST_PORTS = "30000-32767", "32768-60999"
# Limits for a service that is checked: the length of its name and host name, and the total number
# of entries in its lists. The manager applies its own limits only after this check.
NAME_LENGTH_MAX, HOSTNAME_LENGTH_MAX, ENTRIES_MAX = 63, 1024, 1000
# Services, tasks and nodes contain copies of these specs, and each must fit into one log entry.
# Else the leader's loops, which serve all stacks, cannot write them.
SERVICE_BYTES_MAX, NETWORK_BYTES_MAX = 256 << 10, 4 << 10

_RESERVED_LABELS = ("swarmd.", "com.docker.swarm.")
# The reserved labels that a deployer may set, by the place where they are.
ALLOWED_LABELS = {
    "service": re.compile(
        r"swarmd\.(client-address|depends-on|job-size|rebalance|skip-run|socket"
        r"|volume-(binding|constraints|group|paths)|schedule(-catch-up|-overlap|-timezone)?)"
    ),
    "container": re.compile(
        rf"swarmd\.(profile|socket-limited|port-addresses|stop-delay|{'|'.join(labels.PRIVILEGES)})"
    ),
    "volume": re.compile(re.escape(labels.VOLUME_BINDING_LABEL)),
    "payload": re.compile(re.escape(VERSION_OF_LABEL)),
}
# Docker and Podman both give these capabilities by default, so adding them back is harmless.
_DEFAULT_CAPABILITIES = re.compile(
    "CHOWN|DAC_OVERRIDE|FOWNER|FSETID|KILL|NET_BIND_SERVICE|SET(FCAP|GID|PCAP|UID)|SYS_CHROOT"
)
# These act only within the container's own network namespace.
_SYSCTLS = re.compile(
    r"net\.core\.somaxconn|net\.ipv6\.conf\.(all|default|lo)\.disable_ipv6|net\.ipv4\."
    r"(ip_local_port_range|ip_unprivileged_port_start|ping_group_range|tcp_fin_timeout"
    r"|tcp_keepalive_(time|intvl|probes)|tcp_syncookies|tcp_tw_reuse)"
)
# Other drivers and options make the engine, on the host, open an address or a file.
_LOG_DRIVERS = frozenset(("", "json-file", "local", "none"))
_LOG_OPTIONS = re.compile(r"compress|(env|labels)(-regex)?|max-(buffer-size|file|size)|mode|tag")
_NETWORK_OPTIONS = frozenset(("encrypted", "com.docker.network.driver.mtu"))
_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")


class Need(NamedTuple):
    """A right that something needs.

    `right` is a grant, `stack:NAME` or `role:NAME`. `reason` completes "not allowed: ...".
    """

    right: str
    reason: str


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


def network_warnings(view: View, spec: api.ServiceSpec, networks: Networks) -> list[str]:
    """Return warnings for an admin who puts a service of others into a deployer's network."""
    own = stack_of(spec.annotations)
    return [
        f"the deployer {user.name} chooses the names in the network {network.spec.annotations.name}"
        f", and so can answer DNS queries of {spec.annotations.name}. It is safer to grant the "
        "deployer a network that is not in its stacks"
        for network in networks.values()
        if (stack := stack_of(network.spec.annotations)) not in ("", own)
        for _, user in USERS.all(view)
        if stack in user.stacks and own not in user.stacks
    ]


def may_keep_credentials(principal: Principal, new: api.ContainerSpec, former_image: str) -> bool:
    """Whether an update keeps stored registry credentials, which may be an admin's.

    Nodes send them to whichever registry the image names. The image of a restricted spec may be a
    deployer's choice even if an admin sends it, as in the rollback of a stack.
    """
    is_trusted = principal.role is Role.ADMIN and labels.PROFILE_LABEL not in new.labels
    return is_trusted or images.registry_of(new.image) == images.registry_of(former_image)


def check_size(spec: api.ServiceSpec) -> None:
    """Raise `InvalidArgument` for a spec whose other checks would take much time or memory."""
    container, networks, placement = spec.task.container, attachments(spec), spec.task.placement
    lists = (container.mounts, networks, placement.constraints, placement.platforms)
    entries = sum(map(len, lists)) + sum(len(network.aliases) for network in networks)
    entries += len(_volume_group(spec.annotations))
    if depends_on := spec.annotations.labels.get(labels.DEPENDS_ON_LABEL):
        entries += depends_on.count(",") + 1
    if len(spec.annotations.name) > NAME_LENGTH_MAX:
        raise InvalidArgument(f"name must be {NAME_LENGTH_MAX} characters or fewer")
    if len(container.hostname) > HOSTNAME_LENGTH_MAX:
        raise InvalidArgument(f"the host name must be {HOSTNAME_LENGTH_MAX} characters or fewer")
    if entries > ENTRIES_MAX:
        raise InvalidArgument(
            f"only admins may give a service more than {ENTRIES_MAX} mounts, networks, aliases, "
            "dependencies, constraints, platforms and volumes in its group"
        )
    _check_bytes("service", spec, SERVICE_BYTES_MAX)


def _check_bytes(kind: str, spec: Spec, bytes_max: int) -> None:
    if (size := spec.ByteSize()) > bytes_max:
        raise InvalidArgument(
            f"the {kind}'s spec has {size} bytes, and only admins may give it more than "
            f"{bytes_max}: put large data into configs"
        )


def check(
    principal: Principal,
    spec: Spec,
    view: View,
    used: Mapping[str, Usable],
    stored: Spec | None = None,
) -> list[Need]:
    """Return what the principal lacks to create an object with `spec`, or to replace `stored`.

    `used` has the secrets, configs and networks of a service by id; `view` need not have them yet.
    Call `check_size` first for a service. Raises `InvalidArgument` for a network that is too large.
    """
    kind = type(spec).__name__.removesuffix("Spec").lower()
    if lacking := check_owner(principal, kind, spec.annotations):
        return lacking
    checker = _Checker(principal, spec.annotations, view, used)
    former = None if stored is None else stored.annotations
    if isinstance(spec, api.ServiceSpec):
        own = checker.service(spec)
    elif isinstance(spec, api.NetworkSpec):
        _check_bytes(kind, spec, NETWORK_BYTES_MAX)
        own = chain(checker.labels(spec.annotations.labels), _network(spec))
    else:
        own = checker.payload(kind, spec, former)
    fields = (Need(ADMIN, f"it sets {field}") for field in admin_fields(spec))
    needs = chain(fields, checker.own_name(kind, former), own, checker.limits(spec, stored))
    return [
        need
        if is_grantable(need.right) or need.right.startswith("stack:")
        else Need(ADMIN, need.reason)
        for need in dict.fromkeys(needs)
        if not is_granted(need.right, principal.grants)
    ]


class _Checker:
    """The checks that depend on who asks, and for which stack."""

    def __init__(
        self, principal: Principal, own: api.Annotations, view: View, used: Mapping[str, Usable]
    ) -> None:
        self._principal, self._annotations, self._view, self._used = principal, own, view, used
        self._stack = stack_of(own)

    def service(self, spec: api.ServiceSpec) -> Iterator[Need]:
        container = spec.task.container
        yield from self.labels(spec.annotations.labels, ALLOWED_LABELS["service"])
        yield from self.labels(container.labels, ALLOWED_LABELS["container"])
        yield from self.volume_group()
        # Nodes get secrets and configs by id, so the names in the references do not count.
        for secret in container.secrets:
            yield from self._use(api.Secret, secret.secret_id, secret.secret_name)
        for config in container.configs:
            yield from self._use(api.Config, config.config_id, config.config_name)
        for mount in container.mounts:
            yield from self.mount(mount, spec)
        for attachment in attachments(spec):
            yield from self._use(api.Network, attachment.target, attachment.target)
        yield from self.dns_names(spec)
        yield from _ports(spec.endpoint)
        yield from _privilege_labels(container.labels)
        yield from _privileges(spec.task)
        yield from _log_driver(spec.task.log_driver)

    def payload(
        self, kind: str, spec: api.SecretSpec | api.ConfigSpec, stored: api.Annotations | None
    ) -> Iterator[Need]:
        yield from self.labels(spec.annotations.labels, ALLOWED_LABELS["payload"])
        # This label marks a new version of another object, so the other's name must be checked too.
        base = spec.annotations.labels.get(VERSION_OF_LABEL, "")
        if base and (stored is None or base != stored.labels.get(VERSION_OF_LABEL, "")):
            yield from self.name(kind, base, ADMIN)
        is_new_template = stored is None and spec.HasField("templating")
        if is_new_template and not TEMPLATE.fullmatch(spec.data.decode("latin-1")):
            yield Need(ADMIN, "its template is not just up to 256 fields, conditions and look-ups")

    def limits(self, spec: Spec, stored: Spec | None) -> Iterator[Need]:
        """Check the quotas. A deployer above a limit may make changes that do not raise usage."""
        networks = {id: used for id, used in self._used.items() if isinstance(used, api.Network)}
        wanted = quota.usage(spec, self._view, networks)
        more = wanted if stored is None else wanted - quota.usage(stored, self._view, networks)
        taken = quota.usage_beside(spec, self._view, self._principal.stacks) if +more else more
        totals = {name: taken[name] + wanted[name] for name in +more}
        if isinstance(spec, api.ServiceSpec):
            totals["volumes"] = self._volume_total(spec, stored)
        for name, total in totals.items():
            if total > (limit := limit_of(name, self._principal.grants)):
                reason = f"the user's stacks would have {total} {name}, and its limit is {limit}"
                yield Need(f"limit:{name}={total}", reason)
        if isinstance(spec, api.ServiceSpec) and spec != stored:
            yield from self._limits_of_stopping()

    def _limits_of_stopping(self) -> Iterator[Need]:
        """Check stopping tasks separately, so that a stack at its limit can still be replaced."""
        for name, total in quota.usage_of_stopping(self._view, self._principal.stacks).items():
            if total > (limit := limit_of(name, self._principal.grants)):
                reason = (
                    f"the user's stopping tasks still count as {total} {name}, and its limit is "
                    f"{limit}: wait until they have stopped"
                )
                yield Need(f"limit:{name}={total}", reason)

    def _volume_total(self, spec: api.ServiceSpec, stored: Spec | None) -> int:
        """Return how many volumes the stacks would have with `spec`; 0 if it adds none.

        Bindings outlive their services, so those that are stored count as well.
        """
        view, new = self._view, quota.volume_names(spec, self._view)
        former = quota.volume_names(stored, view) if isinstance(stored, api.ServiceSpec) else set()
        if new <= former:
            return 0
        bound = (binding.volume for _, binding in BINDINGS.all(view) if binding.copies)
        taken = {name for name in bound if not any(self.name("volume", name, ADMIN))}
        for service in view.all(api.Service):
            annotations = service.spec.annotations
            if owns(self._principal, annotations) and annotations.name != spec.annotations.name:
                taken |= quota.volume_names(service.spec, view)
        return len(taken | new) if new - former - taken else 0

    def own_name(self, kind: str, stored: api.Annotations | None) -> Iterator[Need]:
        """Check an object's name. An object that an admin added to the stack may keep any name."""
        if stored is None or stack_of(stored) != self._stack:
            yield from self.name(kind, self._annotations.name, ADMIN)

    def name(self, kind: str, name: str, right: str) -> Iterator[Need]:
        """Check that a name belongs to this stack.

        `a_b_c` belongs to the stack `a_b` if that exists, and otherwise to the stack `a`.
        """
        own = self._stack_by_name(name)
        if not own:
            yield Need(right, f"the name of {kind} {name} does not begin with {self._stack}_")
        elif rivals := [stack for stack in self._claiming(name) if len(stack) >= len(own)]:
            yield Need(right, f"the name of {kind} {name} belongs to the stack {rivals[0]}")

    def _stack_by_name(self, name: str) -> str:
        own = (stack for stack in self._principal.stacks if name.startswith(f"{stack}_"))
        return max(own, key=len, default="")

    def _claiming(self, name: str) -> list[str]:
        return [
            stack for stack in self._other_stacks if name.lower().startswith(f"{stack.lower()}_")
        ]

    @cached_property
    def _other_stacks(self) -> list[str]:
        stacks = {stack_of(service.spec.annotations) for service in self._view.all(api.Service)}
        for _, user in USERS.all(self._view):
            stacks.update(user.stacks)
        return sorted(stacks - {"", *self._principal.stacks})

    def labels(
        self, found: Mapping[str, str], allowed: re.Pattern[str] | None = None
    ) -> Iterator[Need]:
        for key in found:
            if key.lower().startswith(_RESERVED_LABELS) and not (
                allowed and allowed.fullmatch(key)
            ):
                yield Need(ADMIN, f"the label {key} is reserved")
        if (stack := found.get(NAMESPACE_LABEL, self._stack)) not in self._principal.stacks:
            yield Need(f"stack:{stack}", f"a label {NAMESPACE_LABEL} names the stack {stack}")

    def dns_names(self, spec: api.ServiceSpec) -> Iterator[Need]:
        """Check for DNS names that could capture the queries of other owners' services.

        The profile does not remove these names, because the stack's other services may need them.
        """
        name, hostname = spec.annotations.name, spec.task.container.hostname
        short_name = name.removeprefix(f"{self._stack}_")  # `stack deploy` always adds it
        usual = {"", name} if self._view.named(api.Service, short_name) else {"", name, short_name}
        for attachment in attachments(spec):
            network = self._used.get(attachment.target)
            chosen = sorted({hostname, *attachment.aliases} - usual)
            if network is None or stack_of(network.spec.annotations) != self._stack:
                continue
            if chosen and (other := self._others_in.get(network.id)):
                where = f"the network {network.spec.annotations.name}, which {other} uses too"
                yield Need(ADMIN, f"it has the alias or host name {chosen[0]} in {where}")

    @cached_property
    def _others_in(self) -> dict[str, str]:
        """Map network ids to the name of one service there that belongs to another owner."""
        return {
            attachment.target: service.spec.annotations.name
            for service in self._view.all(api.Service)
            if not owns(self._principal, service.spec.annotations)
            for attachment in attachments(service.spec)
        }

    def volume_group(self) -> Iterator[Need]:
        paths = self._annotations.labels.get(labels.VOLUME_PATHS_LABEL, "").split(",")
        yield from (_host_path(path, True) for path in paths if path)  # Nodes report on them.
        for name in _volume_group(self._annotations):
            if _VOLUME_NAME.fullmatch(name):
                yield from self.name("volume", name, f"volume:{name}")
            else:
                yield Need(ADMIN, f"{name!r} in {labels.VOLUME_GROUP_LABEL} is not a volume name")

    def _use(self, kind: type[Usable], id: str, name: str) -> Iterator[Need]:
        found, noun = self._used.get(id), kind.__name__.lower()
        if not isinstance(found, kind):
            yield Need(ADMIN, f"it uses the {noun} {name}, which does not exist")
        elif not owns(self._principal, found.spec.annotations):
            yield Need(_grant_for(found), f"it uses the {noun} {found.spec.annotations.name}")

    def mount(self, mount: api.Mount, spec: api.ServiceSpec) -> Iterator[Need]:
        types, source = api.Mount.Type, mount.source
        if mount.type == types.BIND:
            yield from self._bind(mount, spec)
        elif mount.type == types.VOLUME:
            yield from self.labels(mount.volume_options.labels, ALLOWED_LABELS["volume"])
            yield from _volume_driver(mount.volume_options.driver_config)
            yield from self._volume(mount, spec) if source else ()
        elif mount.type == types.CLUSTER:
            yield Need(f"volume:{source}", f"it mounts the cluster volume {source}")
        elif source:
            yield Need(
                ADMIN, f"the mount at {mount.target} is not a bind or volume, but has a source"
            )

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
        elif rivals := [
            stack for stack in self._claiming(name) if self._is_mounted_by(stack, name)
        ]:
            yield Need(right, f"the stack {rivals[0]} uses the volume {name}")
        elif mount.volume_options.labels.get(NAMESPACE_LABEL) != own:
            # With the label, a node checks what an admin or another stack has left under the name.
            option = f"volume-label={NAMESPACE_LABEL}={own}"
            yield Need(right, f"volume {name} is external: its mount lacks {option}")

    def _is_mounted_by(self, stack: str, volume: str) -> bool:
        return any(
            _expanded(mount.source, service.spec) == volume
            for service in self._view.all(api.Service)
            if stack_of(service.spec.annotations) == stack
            for mount in service.spec.task.container.mounts
        )


def _grant_for(used: Usable) -> str:
    annotations = used.spec.annotations
    base = "" if isinstance(used, api.Network) else annotations.labels.get(VERSION_OF_LABEL)
    return f"{type(used).__name__.lower()}:{base or annotations.name}"


def _volume_group(annotations: api.Annotations) -> list[str]:
    text = annotations.labels.get(labels.VOLUME_GROUP_LABEL, "")
    return text.split(",") if text else []


def _with_names(text: str, spec: api.ServiceSpec) -> str:
    name = spec.annotations.name
    task = f"{name}.{{{{.Task.Slot}}}}.{{{{.Task.ID}}}}"
    return re.sub(NAME_TEMPLATE, lambda found: name if "Service" in found[0] else task, text)


def _expanded(text: str, spec: api.ServiceSpec) -> str:
    """Fill in the templates whose values a deployer cannot choose, with `0` for an id or a slot."""
    return re.sub(ID_TEMPLATE, "0", _with_names(text, spec)) if "{{" in text else text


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


def _ports(endpoint: api.EndpointSpec) -> Iterator[Need]:
    """Check published ports, which could take traffic away from other programs on the hosts."""
    for port in endpoint.ports:
        if not port.published_port:
            is_host = port.publish_mode == api.PortConfig.PublishMode.HOST
            chosen = _HOST_PORTS if is_host else _MESH_PORTS
            yield Need(f"port:{chosen}", "it publishes a port without choosing its number")
    for number in sorted({port.published_port for port in endpoint.ports} - {0}):
        right = f"port:{number}" if number <= 65535 else ADMIN  # nodes would cut it to 16 bits
        yield Need(right, f"it publishes the port {number}")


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


def _privileges(task: api.TaskSpec) -> Iterator[Need]:
    container = task.container
    has_none = "ALL" in map(capability_name, container.capability_drop)
    for name in map(capability_name, container.capability_add):
        if not (has_none and _DEFAULT_CAPABILITIES.fullmatch(name)):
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
    for name in task.container.sysctls:
        if not _SYSCTLS.fullmatch(name):
            yield Need(f"sysctl:{name}", f"it sets the sysctl {name}")
    for resource in task.resources.reservations.generic:  # an engine's runtime adds the device
        kind = resource.named_resource_spec.kind or resource.discrete_resource_spec.kind
        yield Need(f"device:{kind}", f"it reserves the generic resource {kind}")


def _log_driver(driver: api.Driver) -> Iterator[Need]:
    if driver.name not in _LOG_DRIVERS:
        yield Need(f"log-driver:{driver.name}", f"it uses the log driver {driver.name}")
    for key in sorted(driver.options) if driver.name in _LOG_DRIVERS else ():
        if not _LOG_OPTIONS.fullmatch(key):
            right = f"log-driver:{driver.name}" if driver.name else ADMIN
            yield Need(right, f"it sets the log option {key}")


def _network(spec: api.NetworkSpec) -> Iterator[Need]:
    if spec.driver_config.name != "overlay":
        yield Need(ADMIN, "it is not an overlay network")
    for key in sorted(set(spec.driver_config.options) - _NETWORK_OPTIONS):
        yield Need(ADMIN, f"it sets the network option {key}")
    if spec.ipam.driver.name not in ("", "default") or spec.ipam.driver.options:
        yield Need(ADMIN, "it sets an IPAM driver or its options")
