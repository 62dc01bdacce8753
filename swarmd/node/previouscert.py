"""Keeps the previous certificate, for the time after a clock that was ahead has been corrected.

While the clock of a manager is ahead, the certificates that it signs begin in the future. Once the
clock is correct, all other nodes refuse them, even for a renewal. The node then uses its previous
certificate until that was renewed, or until the newest one becomes valid.
"""

from __future__ import annotations

import logging
from pathlib import Path

from swarmd.base.errors import SwarmError
from swarmd.cluster.ca import pem
from swarmd.cluster.ca.certificates import Identity, KeyPair, identity
from swarmd.node.statedir import StateDir, write_atomically

log = logging.getLogger(__name__)


class PreviousCertificate:
    """The previous certificate and its key, in a file that stock engines do not know."""

    def __init__(self, state: StateDir) -> None:
        self._path = state.certificates / "swarm-former.pem"
        self._identity = _read(self._path)

    def valid(self, newest: Identity, now: float) -> Identity:
        """Return the certificate to use at `now`: the newest, unless only the former is valid."""
        former = self._identity
        if former is None or not _same_node(former, newest):
            return newest
        return former if former.not_before <= now < _end(former, newest) else newest

    def keep(self, old: Identity, new: Identity) -> None:
        """Store the certificate `old`, because `new` replaces it. Blocks on the disk.

        While a manager's clock is ahead, there may be several renewals. So a certificate that was
        stored earlier is kept until it has expired.
        """
        former = self._identity
        if former is None or former.not_after <= new.not_before:
            former = old
        if not _same_node(former, new):
            self.drop()
        elif former != self._identity:
            self._identity = former
            try:
                write_atomically(self._path, former.pair.cert_pem + former.pair.key_pem, 0o600)
            except OSError as error:  # only needed after a wrong clock
                log.warning("could not save the former certificate: %s", error)

    def drop(self) -> None:
        """Delete the previous certificate and its key, which is not encrypted.

        A node with a locked key file keeps no such file.
        """
        self._identity = None
        self._path.unlink(missing_ok=True)


def _same_node(one: Identity, other: Identity) -> bool:
    return (one.node_id, one.organization, one.role) == (
        other.node_id,
        other.organization,
        other.role,
    )


def _end(former: Identity, newest: Identity) -> float:
    return min(former.not_after, newest.not_before)


def _read(path: Path) -> Identity | None:
    """Read certificate and key from `path`; None if the file is missing or damaged."""
    try:
        blocks, _ = pem.decode(path.read_bytes())
        certificates = [pem.encode(block) for block in blocks if block.label == pem.CERTIFICATE]
        keys = [pem.encode(block) for block in blocks if block.label != pem.CERTIFICATE]
        return identity(KeyPair(b"".join(certificates), b"".join(keys)))
    except FileNotFoundError:
        return None
    except (OSError, SwarmError) as error:
        log.warning("%s is not used: %s", path, error)
        return None
