"""The audit log's entries for a change of the store.

All managers apply the same changes, so all write the same entries, also under a Docker Engine
leader.
"""

from __future__ import annotations

from collections.abc import Iterator

from google.protobuf.duration_pb2 import Duration

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster import jointokens
from swarmd.cluster.audit.entry import TOKEN_ROTATION, Entry
from swarmd.cluster.jointokens.nodes import HOSTNAME_MAX, TOKEN_LABEL
from swarmd.cluster.model.names import MANAGER_KEYS
from swarmd.cluster.store import Action, Event
from swarmd.gocompat.durations import show_duration

# Our own labels in the cluster's spec are settings and not secret.
_OWN_LABELS = "swarmd."
# Fields of the cluster's spec that operators know by the name of an option.
_OPTIONS = {
    "task_history_retention_limit": "task-history-limit",
    "keep_old_snapshots": "max-snapshots",
    "heartbeat_period": "dispatcher-heartbeat",
    "node_cert_expiry": "cert-expiry",
    "external_cas": "external-ca",
    "signing_ca_cert": "ca-cert",
    "signing_ca_key": "ca-key",
}


def entries_of(event: Event, now: float) -> Iterator[Entry]:
    """Yield the audit entries for one change of the store; most changes have none.

    `now` (seconds since the epoch) is the time of deletions; other changes contain their time.
    """
    new, old = event.object, event.old
    if isinstance(new, api.Node):
        yield from _node(new, old if isinstance(old, api.Node) else None, event.action)
    elif isinstance(new, api.Cluster):
        if event.action is Action.CREATE:
            yield Entry(seconds(new.meta.created_at), "swarm-begin", detail=f"swarm {new.id}")
        elif event.action is Action.UPDATE and isinstance(old, api.Cluster):
            yield from _cluster(new, old)
    elif isinstance(new, api.Resource) and jointokens.JOIN_TOKENS.includes(new):
        yield from _token(new, event.action, now)


def _node(new: api.Node, old: api.Node | None, action: Action) -> Iterator[Entry]:
    if action is Action.CREATE:
        yield Entry(seconds(new.meta.created_at), "node-join", new.id, _admitted_by(new))
    if action is not Action.UPDATE or old is None:
        return  # removals are recorded from the list of removed nodes
    if not old.HasField("description") and new.HasField("description"):
        time, detail = seconds(new.meta.updated_at), f"host {new.description.hostname}"
        yield Entry(time, "node-register", new.id, detail, address=new.status.addr)
    elif new.description.hostname != old.description.hostname:
        detail = f"host {new.description.hostname[:HOSTNAME_MAX]}, was {old.description.hostname}"
        yield Entry(
            seconds(new.meta.updated_at), "node-rename", new.id, detail, address=new.status.addr
        )
    if new.spec.desired_role != old.spec.desired_role:
        detail = f"{_role(old.spec.desired_role)} to {_role(new.spec.desired_role)}"
        yield Entry(seconds(new.meta.updated_at), "node-role", new.id, detail)


def _role(role: api.NodeRole) -> str:
    return "manager" if role == api.NodeRole.MANAGER else "worker"


def _admitted_by(node: api.Node) -> str:
    role = _role(node.certificate.role)  # the first node's own role is not set yet
    token = node.spec.annotations.labels.get(TOKEN_LABEL)
    if token:
        return f"as {role} with token {token}"
    if node.certificate.csr:
        return f"as {role} with the permanent {role} token"
    return f"as {role} that began the swarm"


def _cluster(new: api.Cluster, old: api.Cluster) -> Iterator[Entry]:
    time = seconds(new.meta.updated_at)
    if removed := new.blacklisted_certificates:
        for node_id in sorted(set(removed).difference(old.blacklisted_certificates)):
            yield Entry(time, "node-remove", node_id)
    ca, old_ca = new.root_ca, old.root_ca
    tokens, before = ca.join_tokens, old_ca.join_tokens
    for role in ("worker", "manager"):
        if getattr(tokens, role) != getattr(before, role):
            yield Entry(time, TOKEN_ROTATION, detail=role)
    if ca.HasField("root_rotation") and not old_ca.HasField("root_rotation"):
        yield Entry(time, "ca-rotate", detail="begun")
    if ca.ca_cert != old_ca.ca_cert:
        yield Entry(time, "ca-rotate", detail="ended")
    key, key_before = _unlock_key(new), _unlock_key(old)
    if key and key_before and key != key_before:
        yield Entry(time, "unlock-key-rotate")
    if new.spec != old.spec and (settings := list(_settings(new.spec, old.spec))):
        yield Entry(time, "settings", detail=", ".join(settings))


def _unlock_key(cluster: api.Cluster) -> bytes:
    return next((key.key for key in cluster.unlock_keys if key.subsystem == MANAGER_KEYS), b"")


def _settings(new: api.ClusterSpec, old: api.ClusterSpec) -> Iterator[str]:
    """Yield changed settings as `name=value`, without values that may be long or secret."""
    labels, before = new.annotations.labels, old.annotations.labels
    for key in sorted({*labels, *before}):
        if key.startswith(_OWN_LABELS) and labels.get(key) != before.get(key):
            yield f"{key}={labels.get(key, '')}"
    locked = new.encryption_config.auto_lock_managers
    if locked != old.encryption_config.auto_lock_managers:
        yield f"autolock={str(locked).lower()}"
    for group in ("orchestration", "raft", "dispatcher", "ca_config", "task_defaults"):
        values, previous = getattr(new, group), getattr(old, group)
        for field in values.DESCRIPTOR.fields:
            value = getattr(values, field.name)
            if field.name.startswith("signing_ca_") and not value:
                continue  # clients do not get these fields, and so write them back empty
            # `ca --rotate` also increments `force_rotate`; it has entries of its own.
            if value != getattr(previous, field.name) and field.name != "force_rotate":
                name = _OPTIONS.get(field.name, field.name.replace("_", "-"))
                yield f"{name}={shown}" if (shown := _shown(value)) else name


def _shown(value: object) -> str:
    """Return a number or a duration as text, "" for all else."""
    if isinstance(value, Duration):
        return show_duration(value.ToNanoseconds())
    return str(value) if isinstance(value, int) else ""


def _token(token: api.Resource, action: Action, now: float) -> Iterator[Entry]:
    """Yield an audit entry if a join token with limits was created or deleted.

    Each use of a token is in the entry of the node that joined.
    """
    if action is Action.CREATE:
        grant = jointokens.JOIN_TOKENS.decode(token.payload)
        uses = "one use" if grant.uses == 1 else f"{grant.uses or 'any number of'} uses"
        detail = f"token {token.id} for {grant.role}s, {uses}"
        yield Entry(seconds(token.meta.created_at), "token-create", detail=detail)
    elif action is Action.DELETE:
        yield Entry(now, "token-revoke", detail=f"token {token.id}")
