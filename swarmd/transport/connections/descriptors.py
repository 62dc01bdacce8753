"""How many connections each part of the daemon may hold, as shares of the open-file limit.

Without a free file descriptor the daemon can neither accept a connection nor write a snapshot. So
the manager port, the REST API and the discovery service have a share for each kind of client. A
sixteenth is left for files, outgoing connections and the metrics endpoint. `swarm manage` is a
program of its own, with its own open files.
"""

from __future__ import annotations

import logging
import resource

log = logging.getLogger("swarmd")

HANDSHAKES = 1 / 32
"""Connections to port 2377 whose TLS handshake is not finished."""
ANONYMOUS = 1 / 32
"""Connections to port 2377 without a certificate."""
WORKERS = 3 / 4
"""Connections to port 2377 with a worker's certificate. Each uses three descriptors."""
MANAGERS = 1 / 32
"""Connections to port 2377 with a manager's certificate."""
REST = 1 / 16
"""Connections to the REST API. Each may need a second descriptor, for the local engine."""
DISCOVERY = 1 / 32
"""Connections to the Swarm v1 discovery service."""
MANAGE = 1 / 4
"""Connections to `swarm manage`. Each may need a second descriptor, for an engine. The other half

of the open files is for watching the engines.
"""


def raise_limit() -> None:
    """Raise the soft limit of open files to the hard limit, since every node needs a connection."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (ValueError, OSError) as error:  # some systems refuse the hard limit that they report
        log.warning("open files stay limited to %d: %s", soft, error)


def share(part: float, at_most: int) -> int:
    """Return the fraction `part` of this process's open-file limit, but at most `at_most`."""
    granted, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if granted == resource.RLIM_INFINITY:
        return at_most
    return max(1, min(at_most, int(granted * part)))
