"""Docker Engine's texts, which clients and scripts match on (moby daemon/cluster/errors.go)."""

from __future__ import annotations

NOT_IN_SWARM_MANAGER_CALL = (
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" '
    "to connect this node to swarm and try again."
)
WORKER_MANAGER_CALL = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster "
    "state. Please run this command on a manager node or promote the current node to a manager."
)
MANAGER_PREPARING = (
    "This node is not a swarm manager. Manager is being prepared or has trouble connecting "
    "to the cluster."
)
ALREADY_IN_SWARM = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm '
    "and join another one."
)
NO_SWARM = "This node is not part of a swarm"
LOCKED = (
    "Swarm is encrypted and needs to be unlocked before it can be used. "
    'Please use "docker swarm unlock" to unlock it.'
)
LOCKED_LEAVE = (
    "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."
)
CERTIFICATES_EXPIRED = (
    "Swarm certificates have expired. To replace them, leave the swarm and join again."
)
NODE_REMOVED = (
    "A manager says that this node was removed from the swarm. Run `swarmctl leave --force` here; "
    "then the node can join again."
)
CERTIFICATE_EARLY = (
    "The certificate of this node begins in the future, and other nodes refuse it until then: a "
    "clock was ahead, or this one is behind. Correct this host's clock, or leave the swarm and "
    "join again. If this leaves no manager with a quorum, do not leave on all of them: run "
    "`swarmctl init --force-new-cluster` on one, and let the other nodes join that."
)
JOIN_CONTINUES = (
    "The attempt to join the swarm will continue in the background. "
    'Use the "docker info" command to see the current swarm status of your node.'
)
JOIN_TIMEOUT = f"Timeout was reached before node joined. {JOIN_CONTINUES}"
WRONG_UNLOCK_KEY = "swarm could not be unlocked: invalid key provided"
MALFORMED_UNLOCK_KEY = "invalid key string"
NOT_LOCKED = "swarm is not locked"
SPEC_NAME = 'swarm spec must be named "default"'

LEAVE_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
)
# Docker Engine's text has the trailing space too.
LEAVE_LAST_MANAGER = (
    "Removing the last manager erases all current state of the swarm. "
    "Use `--force` to ignore this message. "
)
LEAVE_QUORUM = (
    "Removing this node leaves {left} managers out of {total}. "
    "Without a Raft quorum your swarm will be inaccessible. "
)
LEAVE_INACTIVE_MANAGER = "Doing so may lose the consensus of your cluster. "
LEAVE_RESTORE = (
    "The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)

WORKER_NETWORK_CREATE = (
    "Cannot create a multi-host network from a worker node. "
    "Please create the network from a manager node."
)

TWO_MANAGERS = (
    "WARNING: Running Swarm in a two-manager configuration. This configuration provides\n"
    "         no fault tolerance, and poses a high risk to lose control over the cluster.\n"
    "         Refer to https://docs.docker.com/engine/swarm/admin_guide/ to configure the\n"
    "         Swarm for fault-tolerance."
)

PAGE_NOT_FOUND = "page not found"
ENGINE_IN_SWARM = (
    "the Docker Engine of this host is part of a swarm by itself. One of the two has to leave: "
    'run "docker swarm leave" at the engine. To keep both, swarmd needs --engine none and a '
    "port that the engine does not listen on"
)
NO_ENGINE = (
    "this node has no container engine and only takes part in the swarm. To use containers here, "
    "start one, or swarmd with --engine unix:///path/to/docker.sock"
)
JOINED_WITHOUT_ENGINE = (
    "this node has no usable container engine, and gets no tasks until it has one. If an engine "
    "runs here, `swarmctl info` says why it is not used."
)
JOINED_DRAINED = (
    "this node joined with availability drain: it has no container engine, and the leader is a "
    "Docker Engine, which would still assign tasks to it. When it has an engine, run on a "
    "manager: swarmctl node update --availability active {node_id}"
)
RESTORED_WITH_TOKENS = (
    "the swarm is restored, but the join tokens of the backup may still be valid ({}): replace "
    "them with `swarmctl join-token --rotate` and `swarmctl token revoke`"
)
STOCK_LEADER = (
    "a Docker Engine leads (node {}): it refuses nodes that present these tokens, until a swarmd "
    "manager leads"
)
# The features that need a swarmd leader, for the warning in /info.
NEEDS_SWARMD_LEADER = (
    "join tokens that expire",
    "dependencies between services",
    "keeping tasks with their volumes",
    "zero-downtime drains",
    "rebalancing",
    "scheduled jobs",
    "new network keys after a node's removal",
    "task exec",
    "stats",
)
FEATURES_PAUSED = (
    "a Docker Engine leads (node {}). Until a swarmd manager does, these features are "
    "unavailable: {}"
)
# Shown as the token, so that a command with it fails with "invalid join token".
PERMANENT_DENIED = "permanent-join-tokens-are-turned-off"
