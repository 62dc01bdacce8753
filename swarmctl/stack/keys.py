"""What becomes of each key of the compose specification: converted, ignored, or refused.

A key is a path such as `services.*.ports.*.target`; `*` stands for a name or a place in a list. The
conversion may still warn about, or refuse, single values of a converted key.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarmctl.commands.service.settings import SETTINGS
from swarmd.stackplan.report import Report


def _keys(prefix: str, names: str) -> list[str]:
    return [f"{prefix}.{name}" for name in names.split()]


def _service(names: str, below: str = "") -> list[str]:
    return _keys(f"services.*.{below}".rstrip("."), names)


_UPDATE = "delay failure_action max_failure_ratio monitor order parallelism"
_GPU = "capabilities count device_ids driver options"
_FILE = "gid mode source target uid"

RESOLVED = frozenset({"include", "version", *_service("env_file extends label_file profiles")})
"""Compose itself applies these."""

CONVERTED = frozenset(
    {
        "name",
        *_keys("configs.*", "content environment external file labels name template_driver"),
        *_keys("secrets.*", "driver driver_opts environment external file labels name"),
        *_keys("secrets.*", "template_driver"),
        *_keys("networks.*", "attachable driver driver_opts enable_ipv6 external internal"),
        *_keys("networks.*", "labels name"),
        *_keys("networks.*.ipam", "driver options"),
        *_keys("networks.*.ipam.config.*", "gateway ip_range subnet"),
        *_keys("volumes.*", "driver driver_opts external labels name"),
        *_service("build cap_add cap_drop command container_name cpu_period cpu_quota cpus dns"),
        *_service("dns_opt dns_search entrypoint environment extra_hosts group_add image init ipc"),
        *_service("labels links mem_limit mem_reservation mem_swappiness memswap_limit"),
        *_service("network_mode pid pids_limit platform privileged restart scale security_opt"),
        *_service("shm_size stdin_open stop_grace_period sysctls tmpfs ulimits volumes_from"),
        *(f"services.*.{setting.key}" for setting in SETTINGS),
        *_service(_FILE, "configs.*"),
        *_service(_FILE, "secrets.*"),
        *_service("config file registry", "credential_spec"),
        *_service("condition required restart", "depends_on.*"),
        *_service("endpoint_mode labels mode replicas", "deploy"),
        *_service("constraints max_replicas_per_node preferences.*.spread", "deploy.placement"),
        *_service("cpus memory pids", "deploy.resources.limits"),
        *_service("cpus memory generic_resources", "deploy.resources.reservations"),
        *_service(_GPU, "deploy.resources.reservations.devices.*"),
        *_service("condition delay max_attempts window", "deploy.restart_policy"),
        *_service(_UPDATE, "deploy.rollback_config"),
        *_service(_UPDATE, "deploy.update_config"),
        *_service("permissions source target", "devices.*"),
        *_service(_GPU, "gpus.*"),
        *_service("disable interval retries start_interval start_period", "healthcheck"),
        *_service("test timeout", "healthcheck"),
        *_service("driver options", "logging"),
        *_service("aliases driver_opts", "networks.*"),
        *_service("host_ip mode name protocol published target", "ports.*"),
        *_service("read_only source target type tmpfs.mode tmpfs.size", "volumes.*"),
        *_service("create_host_path propagation recursive", "volumes.*.bind"),
        *_service("labels nocopy subpath", "volumes.*.volume"),
    }
)

_REASONS = {
    "all ports are open to the services of a shared network anyway": _service("expose"),
    "it only matters to `docker compose up` and `watch`": _service("attach develop"),
    "services have no such setting": [
        *_service("annotations cgroup cgroup_parent domainname oom_kill_disable storage_opt"),
        *_service("userns_mode uts ports.*.app_protocol volumes.*.consistency"),
    ],
    "services limit only CPUs, memory and processes: see `cpus`, `mem_limit`, `pids_limit`": [
        *_service("blkio_config cpu_count cpu_percent cpu_rt_period cpu_rt_runtime cpu_shares"),
        *_service("cpuset"),
    ],
    "name each device under `devices`": _service("device_cgroup_rules"),
    "tasks use the default runtime of their node's engine; for GPUs see `gpus`": _service(
        "runtime"
    ),
    "share a network with the other service and use its name": _service("external_links"),
    "the swarm gives out addresses, and tasks move: use the service's name": [
        *_service("mac_address"),
        *_service("ipv4_address ipv6_address link_local_ips mac_address", "networks.*"),
        "networks.*.ipam.config.*.aux_addresses",
    ],
    "the node chooses the order and the names of a task's interfaces": _service(
        "gw_priority interface_name priority", "networks.*"
    ),
    "networks of a swarm always have IPv4": _keys("networks.*", "enable_ipv4"),
    "tasks have no hooks: use the entrypoint, or a service that others wait on to complete": (
        _service("post_start pre_start pre_stop")
    ),
    "nodes pull an image when they start a task; see --resolve-image": _service(
        "pull_policy pull_refresh_after"
    ),
    "mounts of services cannot relabel files: label them on the node with chcon": _service(
        "volumes.*.bind.selinux"
    ),
    "bind /var/run/docker.sock under `volumes`": _service("use_api_socket"),
}
IGNORED = {key: reason for reason, keys in _REASONS.items() for key in keys}
"""Keys that a service can run without, each with the reason why it is ignored."""

REFUSED = {
    **dict.fromkeys(["models", "services.*.models"], "a swarm has no model runner"),
    "services.*.provider": "a swarm runs containers only, and no provider plugins",
    "services.*.volumes.*.image": "services cannot mount images",
}
"""Keys that a service cannot work without, each with the reason why it is refused."""

_PARENTS = {
    key.rsplit(".", depth)[0]
    for key in (*CONVERTED, *IGNORED, *REFUSED)
    for depth in range(1, key.count(".") + 1)
}


def check_keys(model: dict[str, Any], report: Report) -> None:
    """Report each key of the compose `model` that is not converted, also unknown ones."""
    for key, path in _unconverted(model, "", ""):
        if key in REFUSED:
            report.refuse(path, REFUSED[key])
        else:
            report.warn(path, f"ignored: {IGNORED.get(key, 'swarmctl does not know this key')}")


def _unconverted(value: Any, key: str, path: str) -> Iterator[tuple[str, str]]:
    if key in CONVERTED or key in RESOLVED:
        return
    if key and key not in _PARENTS:
        yield key, path
    elif isinstance(value, list):
        for item in value:
            yield from _unconverted(item, f"{key}.*", path)
    elif isinstance(value, dict):
        for name, item in value.items():
            step = "*" if f"{key}.*" in _PARENTS else name
            if not step.startswith("x-"):
                yield from _unconverted(
                    item, f"{key}.{step}".lstrip("."), f"{path}.{name}".lstrip(".")
                )
