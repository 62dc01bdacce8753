"""The permission that each route requires, and the route's name in the audit log.

Only admins may make requests that are not in the table. That includes all requests that are
forwarded to the engine.
"""

from __future__ import annotations

from enum import Enum
from typing import Any

from aiohttp import web
from msgspec import Struct

from swarmd.engineapi.lookups import CONFIG, NETWORK, SECRET, SERVICE, TASK, ObjectKind


class Permission(Enum):
    """The permission that a route requires of its caller."""

    READ = "read"  # every role
    DEPLOY = "deploy"  # admins, and deployers within their stacks
    ADMIN = "admin"


class Rule(Struct, frozen=True):
    """The access and audit settings of one route."""

    permission: Permission
    action: str
    """The name in the audit log and in a 403, as `service-update`."""
    audited: bool
    """Whether a success is written to the audit log. A 403 always is."""
    target: ObjectKind[Any] | None = None
    """The kind of the object in the path, which must be in one of a deployer's stacks."""
    streams: bool = False
    """True for a long-running request. A deployer's writes do not wait for such a request."""


def _read(action: str, *, audited: bool = False) -> Rule:
    return Rule(Permission.READ, action, audited)


def _deploy(
    action: str,
    target: ObjectKind[Any] | None = None,
    *,
    audited: bool = True,
    streams: bool = False,
) -> Rule:
    return Rule(Permission.DEPLOY, action, audited, target, streams)


def _admin(action: str, *, audited: bool = True) -> Rule:
    return Rule(Permission.ADMIN, action, audited)


# The keys are the method and the path as aiohttp's router shows it, without the pattern of `{id}`.
RULES: dict[tuple[str, str], Rule] = {
    ("GET", "/_ping"): _read("ping"),
    ("HEAD", "/_ping"): _read("ping"),
    ("GET", "/version"): _read("version"),
    ("GET", "/info"): _read("info"),
    ("GET", "/events"): _read("events"),
    ("GET", "/swarmd/whoami"): _read("whoami"),
    # The swarm. Only admins get the join tokens in the response to GET /swarm.
    ("GET", "/swarm"): _read("swarm-inspect", audited=True),
    ("POST", "/swarm/init"): _admin("swarm-init"),
    ("POST", "/swarm/join"): _admin("swarm-join"),
    ("POST", "/swarm/leave"): _admin("swarm-leave"),
    ("POST", "/swarm/update"): _admin("swarm-update"),
    ("GET", "/swarm/unlockkey"): _admin("unlock-key-read"),
    ("POST", "/swarm/unlock"): _admin("swarm-unlock"),
    ("GET", "/swarmd/address"): _read("address-inspect"),
    ("POST", "/swarmd/address"): _admin("address-update"),
    ("GET", "/swarmd/audit"): _admin("audit-read", audited=False),
    # Join tokens that expire
    ("POST", "/swarmd/tokens"): _admin("token-create"),
    ("GET", "/swarmd/tokens"): _admin("token-list"),
    ("GET", "/swarmd/tokens/{id}"): _admin("token-inspect"),
    ("DELETE", "/swarmd/tokens/{id}"): _admin("token-revoke"),
    # Users
    ("POST", "/swarmd/users"): _admin("user-create"),
    ("GET", "/swarmd/users"): _admin("user-list", audited=False),
    ("GET", "/swarmd/users/{id}"): _admin("user-inspect", audited=False),
    ("POST", "/swarmd/users/{id}/update"): _admin("user-update"),
    ("POST", "/swarmd/users/{id}/renew"): _admin("user-renew"),
    ("DELETE", "/swarmd/users/{id}"): _admin("user-revoke"),
    ("DELETE", "/swarmd/user-ca"): _admin("user-revoke-all"),
    # Backups
    ("POST", "/swarmd/backup"): _admin("backup-create"),
    ("GET", "/swarmd/backup/unlockkey"): _admin("backup-key-read"),
    ("POST", "/swarmd/backup/restore"): _admin("backup-restore"),
    ("GET", "/swarmd/backup/recovery"): _read("quorum-inspect"),
    # Nodes
    ("GET", "/nodes"): _read("node-list"),
    ("GET", "/nodes/{id}"): _read("node-inspect"),
    ("POST", "/nodes/{id}/update"): _admin("node-update"),
    ("DELETE", "/nodes/{id}"): _admin("node-remove"),
    ("GET", "/swarmd/certificates"): _read("certificate-list"),
    # Services
    ("GET", "/services"): _read("service-list"),
    ("GET", "/services/{id}"): _read("service-inspect"),
    ("GET", "/swarmd/services/{id}/audit"): _read("service-audit"),
    ("GET", "/services/{id}/logs"): _read("service-logs"),
    ("POST", "/services/create"): _deploy("service-create"),
    ("POST", "/services/{id}/update"): _deploy("service-update", SERVICE),
    ("DELETE", "/services/{id}"): _deploy("service-remove", SERVICE),
    ("GET", "/swarmd/schedules"): _read("schedule-list"),
    ("POST", "/swarmd/services/{id}/run"): _deploy("service-run", SERVICE),
    ("GET", "/distribution/{id}/json"): _deploy("image-lookup", audited=False),
    ("POST", "/auth"): _deploy("registry-login"),
    # Revisions. The routes check the stack, and try each step with the client's rights.
    ("GET", "/swarmd/stacks"): _read("stack-list"),
    ("GET", "/swarmd/stacks/{id}"): _read("stack-inspect"),
    ("GET", "/swarmd/stacks/{id}/diff"): _read("stack-diff"),
    ("POST", "/swarmd/stacks/{id}/deploy"): _deploy("stack-deploy"),
    ("POST", "/swarmd/stacks/{id}/rollback"): _deploy("stack-rollback"),
    ("POST", "/swarmd/stacks/{id}/lock"): _deploy("stack-lock"),
    ("DELETE", "/swarmd/stacks/{id}/revisions"): _deploy("stack-remove"),
    # Drains and rebalances. The route that starts rebalances checks the stack of each service.
    ("POST", "/swarmd/nodes/{id}/drain"): _admin("node-drain"),
    ("GET", "/swarmd/drains"): _read("drain-list"),
    ("POST", "/swarmd/rebalances"): _deploy("service-rebalance"),
    ("GET", "/swarmd/rebalances"): _read("rebalance-list"),
    ("DELETE", "/swarmd/services/{id}/rebalance"): _deploy("rebalance-cancel", SERVICE),
    # The local volumes of all nodes. Releasing a binding can separate any service from its data.
    ("GET", "/swarmd/volumes"): _read("volume-list"),
    ("GET", "/swarmd/volumes/{id}"): _read("volume-inspect"),
    ("POST", "/swarmd/volumes/{id}/release"): _admin("volume-release"),
    ("DELETE", "/swarmd/volumes/{id}"): _admin("volume-remove"),
    ("POST", "/swarmd/volumes/{id}/move"): _admin("volume-move"),
    ("GET", "/swarmd/transfers/{id}"): _read("volume-move-inspect"),
    # These two routes check that the caller may open a shell in a service that mounts the volume.
    ("POST", "/swarmd/volumes/{id}/export"): _deploy("volume-export", streams=True),
    ("POST", "/swarmd/volumes/{id}/import"): _deploy("volume-import", streams=True),
    # Tasks
    ("GET", "/tasks"): _read("task-list"),
    ("GET", "/tasks/{id}"): _read("task-inspect"),
    ("GET", "/tasks/{id}/logs"): _read("task-logs"),
    ("GET", "/tasks/{id}/why"): _read("task-explain"),
    ("GET", "/swarmd/tasks/changes"): _read("task-watch"),
    ("POST", "/swarmd/tasks/{id}/exec"): _deploy("task-exec", TASK, streams=True),
    ("GET", "/swarmd/stats"): _read("stats"),
    # Secrets and configs
    ("GET", "/secrets"): _read("secret-list"),
    ("GET", "/secrets/{id}"): _read("secret-inspect"),
    ("POST", "/secrets/create"): _deploy("secret-create"),
    ("POST", "/secrets/{id}/update"): _deploy("secret-update", SECRET),
    ("DELETE", "/secrets/{id}"): _deploy("secret-remove", SECRET),
    ("GET", "/configs"): _read("config-list"),
    ("GET", "/configs/{id}"): _read("config-inspect"),
    ("POST", "/configs/create"): _deploy("config-create"),
    ("POST", "/configs/{id}/update"): _deploy("config-update", CONFIG),
    ("DELETE", "/configs/{id}"): _deploy("config-remove", CONFIG),
    # Networks
    ("GET", "/networks"): _read("network-list"),
    ("GET", "/networks/"): _read("network-list"),
    ("GET", "/networks/{id}"): _read("network-inspect"),
    ("POST", "/networks/create"): _deploy("network-create"),
    ("DELETE", "/networks/{id}"): _deploy("network-remove", NETWORK),
    ("POST", "/networks/prune"): _admin("network-prune"),
    ("GET", "/swarmd/gossip"): _read("gossip-list"),
    ("GET", "/swarmd/network/check"): _admin("network-check", audited=False),
    ("POST", "/swarmd/network/rotation"): _admin("network-keys-rotate"),
    ("GET", "/swarmd/network/rotation"): _admin("network-keys-inspect", audited=False),
    # The engine's containers
    ("GET", "/containers/json"): _admin("container-list", audited=False),
    ("GET", "/containers/{id}/json"): _admin("container-inspect", audited=False),
    ("POST", "/containers/create"): _admin("container-create"),
    ("POST", "/containers/{id}/start"): _admin("container-start"),
    ("POST", "/containers/{id}/restart"): _admin("container-restart"),
    ("POST", "/networks/{id}/connect"): _admin("network-connect"),
    ("POST", "/networks/{id}/disconnect"): _admin("network-disconnect"),
    # The engine's volumes
    ("POST", "/volumes/prune"): _admin("engine-change"),
    ("POST", "/libpod/volumes/prune"): _admin("engine-change"),
    ("DELETE", "/volumes/{id}"): _admin("engine-change"),
}

_ENGINE_READ = _admin("engine-read", audited=False)
_ENGINE_CHANGE = _admin("engine-change")


def rule_of(request: web.Request) -> Rule:
    """Return the row of the route that the router has chosen for `request`.

    The path is not parsed again, so an unusual spelling cannot select the rule of another route.
    """
    resource = request.match_info.route.resource
    path = "" if resource is None else resource.canonical.removeprefix("/v{version}")
    unnamed = _ENGINE_READ if request.method in ("GET", "HEAD", "OPTIONS") else _ENGINE_CHANGE
    return RULES.get((request.method, path), unnamed)
