"""The fields of specs that a deployer may set. `policy` then looks at the values of some.

A field that is not listed is for admins, so a new one is closed until somebody decides about it.
"""

from __future__ import annotations

from collections.abc import Iterator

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
    "NetworkAttachmentConfig": "target aliases driver_attachment_opts",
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
    "IPAMOptions": "driver configs",
    "IPAMConfig": "family subnet range gateway",
    "SecretSpec": "annotations data templating",
    "ConfigSpec": "annotations data templating",
}
_PACKAGE = "docker.swarmkit.v1."
ALLOWED = frozenset(
    f"{_PACKAGE}{message}.{name}" for message, names in _ALLOWED.items() for name in names.split()
)
"""The full names of the fields. The fields inside of them must be listed too."""


def admin_fields(message: Message) -> Iterator[str]:
    """Yield the fields in `message`, at any depth, that only admins may set, as `TaskSpec.generic`.

    Fields that this version does not know count too: a newer manager may have stored them.
    """
    if len(UnknownFieldSet(message)):
        yield f"an unknown field of {message.DESCRIPTOR.name}"
    for field, value in message.ListFields():
        inner = field.message_type
        if field.full_name not in ALLOWED:
            yield field.full_name.removeprefix(_PACKAGE)
        elif inner and inner.full_name.startswith(_PACKAGE) and not inner.GetOptions().map_entry:
            for each in (value,) if isinstance(value, Message) else value:
                yield from admin_fields(each)
