"""Clusters and their members in one SQLite file. Its calls block, so make them in a worker thread.

Only digests of tokens are stored, so reading the file does not allow anyone to join a cluster.
"""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec import Struct

from swarmd.base.entropy import Entropy
from swarmd.base.errors import InvalidArgument, NotFound, ResourceExhausted, SwarmError
from swarmd.classic.discovery.entries import is_address

TOKEN_BYTES = 16
TOKEN_DIGITS = 2 * TOKEN_BYTES
DEFAULT_TTL_SECONDS = 180
_SCHEMA = """
CREATE TABLE IF NOT EXISTS clusters (
    digest BLOB PRIMARY KEY, created REAL NOT NULL, used REAL NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS creators (
    digest BLOB PRIMARY KEY REFERENCES clusters ON DELETE CASCADE, network TEXT NOT NULL
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS creators_by_network ON creators (network);
CREATE TABLE IF NOT EXISTS entries (
    digest BLOB NOT NULL, address TEXT NOT NULL, expires REAL NOT NULL, since REAL NOT NULL,
    PRIMARY KEY (digest, address)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS entries_by_end ON entries (expires);
CREATE INDEX IF NOT EXISTS clusters_by_use ON clusters (used);
"""
# Resolution of the time of last use. Members are listed every second, and writing it each time is
# not needed.
_USED_STEP_SECONDS = 3600.0


class RegistryLimits(Struct, frozen=True):
    """How much one discovery service stores, and for how long."""

    clusters_max: int = 10_000
    entries_per_cluster_max: int = 1_000
    address_bytes_max: int = 256
    ttl_seconds_max: int = 7 * 86_400
    # A cluster is deleted when it was neither listed nor joined for this time.
    idle_seconds_max: float = 90 * 86_400.0
    # The same for a cluster that was never used. When the file is full, the least recently used
    # cluster is deleted for a new one, if it was unused for this time.
    unused_seconds_max: float = 86_400.0
    # A cluster younger than this does not count as unused: its creator may be about to use it.
    fresh_seconds: float = 300.0


class TokenRegistry:
    """The stored clusters of a discovery service. All methods take the wall time `now`."""

    def __init__(self, path: Path, entropy: Entropy, limits: RegistryLimits | None = None) -> None:
        self.path = path
        self.limits = limits or RegistryLimits()
        self._entropy = entropy
        self._db: sqlite3.Connection | None = None

    def open(self) -> None:
        """Open or make the file (0600). Raises `SwarmError` when it cannot be used."""
        try:
            self.path.touch(mode=0o600)
            # All calls come from the executor's thread. In tests the file may be opened by another
            # one.
            db = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
            self._db = db
            db.execute("PRAGMA journal_mode=WAL")
            db.execute("PRAGMA foreign_keys=ON")
            db.executescript(_SCHEMA)
        except (OSError, sqlite3.Error) as error:
            self.close()
            raise SwarmError(f"cannot use the discovery file {self.path}: {error}") from error

    def close(self) -> None:
        """Close the file; idempotent."""
        if self._db is not None:
            self._db.close()
            self._db = None

    def create(self, now: float, network: str = "") -> str:
        """Create a cluster and return its token, 32 hex digits. It is on disk when this returns.

        `network` says who asks, as `network_of` does. Raises `ResourceExhausted`.
        """
        token = self._entropy.token(TOKEN_BYTES).hex()
        with self._change(durable=True) as db:
            self._forget(db, now)
            (count,) = db.execute("SELECT count(*) FROM clusters").fetchone()
            if count >= self.limits.clusters_max and not self._evict_one(db, now, network):
                raise ResourceExhausted(f"no more than {self.limits.clusters_max} clusters")
            # Set the last use so far back that the cluster is deleted after `unused_seconds_max`.
            spare = max(0.0, self.limits.idle_seconds_max - self.limits.unused_seconds_max)
            db.execute("INSERT INTO clusters VALUES (?, ?, ?)", (_digest(token), now, now - spare))
            db.execute("INSERT INTO creators VALUES (?, ?)", (_digest(token), network))
        return token

    def _evict_one(self, db: sqlite3.Connection, now: float, network: str) -> bool:
        """Delete a cluster, so that one of `network` fits; False if none may be deleted.

        It is the least recently used one, unless that is new or still in use. Then the network with
        the most clusters loses one, so that nobody locks others out by filling the file.
        """
        digest, used, created = db.execute(
            "SELECT digest, used, created FROM clusters ORDER BY used LIMIT 1"
        ).fetchone()
        limits = self.limits
        if now - used < limits.unused_seconds_max or now - created < limits.fresh_seconds:
            digest = _above_fair_share(db, network)
        if digest is None:
            return False
        db.execute("DELETE FROM clusters WHERE digest = ?", (digest,))
        db.execute("DELETE FROM entries WHERE digest = ?", (digest,))
        return True

    def register(self, token: str, address: str, ttl_seconds: int, now: float) -> None:
        """Record `address` as a member of the cluster for `ttl_seconds` from now.

        Raises `NotFound`, `InvalidArgument`, `ResourceExhausted`.
        """
        if len(address) > self.limits.address_bytes_max or not is_address(address):
            raise InvalidArgument("the body must be ip:port")
        if not 0 < ttl_seconds <= self.limits.ttl_seconds_max:
            raise InvalidArgument(f"ttl must be from 1 to {self.limits.ttl_seconds_max} seconds")
        digest = _digest(token)
        with self._change() as db:
            self._use(db, digest, now)
            db.execute("DELETE FROM entries WHERE digest = ? AND expires <= ?", (digest, now))
            (others,) = db.execute(
                "SELECT count(*) FROM entries WHERE digest = ? AND address <> ?", (digest, address)
            ).fetchone()
            if others >= self.limits.entries_per_cluster_max:
                raise ResourceExhausted(
                    f"no more than {self.limits.entries_per_cluster_max} entries in a cluster"
                )
            db.execute(
                "INSERT INTO entries VALUES (?, ?, ?, ?)"
                " ON CONFLICT DO UPDATE SET expires = excluded.expires",
                (digest, address, now + ttl_seconds, now),
            )

    def entries(self, token: str, now: float) -> list[str]:
        """Return the addresses that have not expired, oldest member first. Raises `NotFound`."""
        digest = _digest(token)
        with self._change() as db:
            self._use(db, digest, now)
            rows = db.execute(
                "SELECT address FROM entries WHERE digest = ? AND expires > ?"
                " ORDER BY since, address",
                (digest, now),
            )
            return [str(address) for (address,) in rows]

    def delete(self, token: str) -> None:
        """Delete the cluster and its members. Raises `NotFound`."""
        digest = _digest(token)
        with self._change(durable=True) as db:
            if db.execute("DELETE FROM clusters WHERE digest = ?", (digest,)).rowcount == 0:
                raise NotFound("no such cluster")
            db.execute("DELETE FROM entries WHERE digest = ?", (digest,))

    def sweep(self, now: float) -> None:
        """Delete expired members and unused clusters, so that the file does not grow.

        Raises `SwarmError`.
        """
        with self._change() as db:
            self._forget(db, now)

    def _forget(self, db: sqlite3.Connection, now: float) -> None:
        db.execute("DELETE FROM entries WHERE expires <= ?", (now,))
        idle = (now - self.limits.idle_seconds_max,)
        gone = db.execute("DELETE FROM clusters WHERE used < ?", idle).rowcount
        if gone:
            db.execute("DELETE FROM entries WHERE digest NOT IN (SELECT digest FROM clusters)")

    @staticmethod
    def _use(db: sqlite3.Connection, digest: bytes, now: float) -> None:
        row = db.execute("SELECT used FROM clusters WHERE digest = ?", (digest,)).fetchone()
        if row is None:
            raise NotFound("no such cluster")
        if now - row[0] > _USED_STEP_SECONDS:
            db.execute("UPDATE clusters SET used = ? WHERE digest = ?", (now, digest))

    @contextmanager
    def _change(self, *, durable: bool = False) -> Iterator[sqlite3.Connection]:
        """Run the block in one transaction. Only a `durable` one waits until it is on disk.

        The others may be lost in a power failure, which does no harm: heartbeats are repeated. They
        use `synchronous=NORMAL`, which cannot damage a file in WAL mode.

        A damaged file is closed, so that an operator can replace it; the next call opens it again.
        """
        if self._db is None:
            self.open()
        db = self._db
        assert db is not None
        try:
            db.execute(f"PRAGMA synchronous={'FULL' if durable else 'NORMAL'}")
            db.execute("BEGIN IMMEDIATE")
            try:
                yield db
            except BaseException:
                _roll_back(db)
                raise
            db.execute("COMMIT")
        except sqlite3.Error as error:
            _roll_back(db)
            if not isinstance(error, sqlite3.OperationalError):
                self.close()
            raise SwarmError(f"discovery file {self.path}: {error}") from error


def _above_fair_share(db: sqlite3.Connection, asking: str) -> bytes | None:
    """Return a cluster of the network with the most, if that has two more than `asking`."""
    row = db.execute(
        "SELECT digest FROM creators JOIN clusters USING (digest) WHERE network = ("
        " SELECT network FROM creators GROUP BY network"
        " HAVING count(*) > 1 + (SELECT count(*) FROM creators WHERE network = ?)"
        " ORDER BY count(*) DESC LIMIT 1"
        ") ORDER BY used LIMIT 1",
        (asking,),
    ).fetchone()
    return None if row is None else bytes(row[0])


def _roll_back(db: sqlite3.Connection) -> None:
    """Undo a transaction, unless SQLite did so already, as it does when the disk is full."""
    if db.in_transaction:
        with suppress(sqlite3.Error):
            db.execute("ROLLBACK")


def is_token(text: str) -> bool:
    """Whether the text has the form of a cluster's token."""
    return len(text) == TOKEN_DIGITS and all(digit in "0123456789abcdef" for digit in text)


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()
