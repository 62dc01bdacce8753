"""The fields of specs that a deployer may set, and the values that they may have.

A field that is not listed is for admins, so a new one is closed until somebody decides about it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

# By message, without the package's name.
_ALLOWED = {
    "ServiceSpec": """annotations task replicated global replicated_job global_job update rollback
        networks endpoint""",
    "Annotations": "name labels",
    "ReplicatedService": "replicas",
    "ReplicatedJob": "max_concurrent total_completions",
    "UpdateConfig": "parallelism delay failure_action monitor max_failure_ratio order",
    "EndpointSpec": "mode ports",
    "PortConfig": "name protocol target_port published_port publish_mode",
    "TaskSpec": "container resources restart placement log_driver networks force_update",
    "ResourceRequirements": "limits reservations swap_bytes memory_swappiness",
    "Resources": "nano_cpus memory_bytes generic",
    "GenericResource": "named_resource_spec discrete_resource_spec",
    "NamedGenericResource": "kind value",
    "DiscreteGenericResource": "kind value",
    "RestartPolicy": "condition delay max_attempts window",
    "Placement": "constraints preferences platforms max_replicas",
    "PlacementPreference": "spread",
    "SpreadOver": "spread_descriptor",
    "Platform": "architecture os",
    "Driver": "name options",
    "NetworkAttachmentConfig": "target aliases",
    "ContainerSpec": """image labels command args env dir user groups mounts stop_grace_period
        pull_options secrets configs tty open_stdin hostname dns_config healthcheck hosts read_only
        stop_signal privileges init isolation pidsLimit sysctls capability_add capability_drop
        ulimits oom_score_adj""",
    "ContainerSpec.PullOptions": "registry_auth",
    "ContainerSpec.DNSConfig": "nameservers search options",
    "ContainerSpec.Ulimit": "name soft hard",
    "HealthConfig": "test interval timeout retries start_period start_interval",
    "Mount": "type source target readonly consistency bind_options volume_options tmpfs_options",
    "Mount.BindOptions": """propagation nonrecursive createmountpoint readonlynonrecursive
        readonlyforcerecursive""",
    "Mount.VolumeOptions": "nocopy labels driver_config subpath",
    "Mount.TmpfsOptions": "size_bytes mode options",
    "SecretReference": "secret_id secret_name file",
    "ConfigReference": "config_id config_name file runtime",
    "FileTarget": "name uid gid mode",
    "Privileges": "credential_spec selinux_context seccomp apparmor no_new_privileges",
    "Privileges.CredentialSpec": "file registry config",
    "Privileges.SELinuxContext": "disable user role type level",
    "Privileges.SeccompOpts": "mode profile",
    "Privileges.AppArmorOpts": "mode",
    "NetworkSpec": "annotations driver_config ipv6_enabled internal attachable ipam",
    "IPAMOptions": "driver",
    "SecretSpec": "annotations data templating",
    "ConfigSpec": "annotations data templating",
}
_PACKAGE = "docker.swarmkit.v1."
ALLOWED = frozenset(
    f"{_PACKAGE}{message}.{name}" for message, names in _ALLOWED.items() for name in names.split()
)
"""The full names of the fields. The fields inside of them must be listed too."""

# Docker Engine expands templates without any limit on time or memory. So a deployer's have only
# fields, conditions and look-ups, and no loops, definitions, variables or formatting.
# The repeated groups are atomic, because Python 3.11.2 (Debian 12) otherwise continues a possessive
# repetition from where its last attempt has failed (CPython issue 106052).
_WORD = r"(?:if|else|end|eq|ne|not|and|or|index|env|secret|config)\b"
_ACTION = rf'\{{\{{(?>[\s()|-]|\.\w++|\d++\b|"[^"\\\n]*+"|{_WORD})*+\}}\}}'
_TEXT = r"(?>[^{]++|\{(?!\{))*+"
TEMPLATE = re.compile(rf"{_TEXT}(?>{_ACTION}{_TEXT}){{0,256}}+", re.ASCII)
"""A text with at most 256 such actions."""
# No group captures: inside a possessive repetition, that can raise SystemError in Python 3.11.
NAME_TEMPLATE = r"\{\{ *\.(?:Service|Task)\.Name *\}\}"
ID_TEMPLATE = r"\{\{ *\.(?:Task\.Slot|Node\.Hostname|(?:Service|Task|Node)\.ID) *\}\}"
# Podman joins the parts of a mount with commas, and splits them again.
_PATH = rf'(?>[^,"\n{{]|\{{(?!\{{)|{NAME_TEMPLATE}|{ID_TEMPLATE})*+'
# Every enum is listed, and every text that an engine expands or splits. An enum's value is its
# name. For a map, the pattern is that of its values, and no key may contain `=`.
VALUES = {
    "ContainerSpec.env": rf"[^=]*+(?:={TEMPLATE.pattern})?",  # only the value is expanded
    "ContainerSpec.groups": r"(?!keep-groups)[\w.-]*",  # Podman would pass on the host's groups
    "ContainerSpec.hostname": TEMPLATE.pattern,
    "ContainerSpec.isolation": "ISOLATION_DEFAULT",
    "ContainerSpec.labels": "(?s:.*)",
    "ContainerSpec.sysctls": r'[^,"\n]*',
    # Not `nice` and `rtprio`, with which a process gets ahead of the host's own.
    "ContainerSpec.Ulimit.name": "core|cpu|data|fsize|memlock|nofile|nproc|stack",
    "Driver.options": TEMPLATE.pattern,
    "EndpointSpec.mode": "VIP|DNSRR",
    "FileTarget.name": _PATH,
    "Mount.consistency": "CONSISTENT|CACHED|DELEGATED",
    "Mount.source": TEMPLATE.pattern,
    "Mount.target": _PATH,
    "Mount.type": "BIND|VOLUME|TMPFS|CLUSTER",
    "Mount.BindOptions.propagation": "R?PRIVATE|R?SLAVE",
    "Mount.TmpfsOptions.options": r'null|\[(\["(no)?exec"\],?)*\]',
    "Mount.VolumeOptions.labels": TEMPLATE.pattern,
    "Mount.VolumeOptions.subpath": _PATH,
    "PortConfig.protocol": "TCP|UDP|SCTP",
    "PortConfig.publish_mode": "INGRESS|HOST",
    "Privileges.AppArmorOpts.mode": "DEFAULT|DISABLED",
    "Privileges.SeccompOpts.mode": "DEFAULT|UNCONFINED|CUSTOM",
    "RestartPolicy.condition": "NONE|ON_FAILURE|ANY",
    "UpdateConfig.failure_action": "PAUSE|CONTINUE|ROLLBACK",
    "UpdateConfig.order": "STOP_FIRST|START_FIRST",
}


def admin_fields(message: Message) -> Iterator[str]:
    """Yield what only admins may set in `message`, at any depth.

    That is a field, as `TaskSpec.generic`, or a value, as `Mount.type to 'NPIPE'`. Fields that this
    version does not know count too: a newer manager may have stored them.
    """
    if len(UnknownFieldSet(message)):
        yield f"an unknown field of {message.DESCRIPTOR.name}"
    for field, value in message.ListFields():
        name, inner = field.full_name.removeprefix(_PACKAGE), field.message_type
        if field.full_name not in ALLOWED:
            yield name
        elif name in VALUES:
            yield from (f"{name} to {text[:80]!r}" for text in _unlisted(name, field, value))
        elif inner and inner.full_name.startswith(_PACKAGE) and not inner.GetOptions().map_entry:
            for item in (value,) if isinstance(value, Message) else value:
                yield from admin_fields(item)


def _unlisted(name: str, field: Any, value: Any) -> Iterator[str]:
    if field.enum_type:
        value = getattr(field.enum_type.values_by_number.get(value), "name", str(value))
    elif field.message_type:
        yield from (key for key in value if "=" in key)
        value = value.values()
    texts = [value] if isinstance(value, str) else value
    yield from (text for text in texts if not re.fullmatch(VALUES[name], text, re.ASCII))
