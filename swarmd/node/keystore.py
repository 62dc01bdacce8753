"""The node's certificate and key on disk, and the roots that it trusts."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from msgspec.structs import replace

from swarmd.base.entropy import Entropy
from swarmd.base.files import sync_directory
from swarmd.cluster.ca import chains, keyfile, keys, pem
from swarmd.cluster.ca.certificates import Identity, KeyPair, identity
from swarmd.cluster.ca.errors import CAError, InvalidKEK
from swarmd.cluster.ca.keyfile import KEK, KeyFile
from swarmd.node import statedir
from swarmd.node.statedir import StateDir, StateError


class KeyStore:
    """The node's certificate and key. Use one object per state directory.

    It keeps the unlock key in memory once the file is open. A lock protects it, because renewals
    and key rotations use it in different threads. The lock is never held across an await.
    """

    def __init__(self, state: StateDir, entropy: Entropy) -> None:
        self.state = state
        self._entropy = entropy
        self._lock = threading.RLock()
        self._file: KeyFile | None = None
        self._cert_pem = b""

    def trusted_roots(self) -> bytes:
        """Return the roots that a node with an identity trusts.

        Raises `StateError` if none is valid.
        """
        found = self.state.root_pem()
        if found is None:
            raise StateError(f"{self.state.root_path} is missing")
        try:
            if not chains.parse(found):
                raise StateError(f"{self.state.root_path} is damaged: it holds no certificate")
        except CAError as error:
            raise StateError(f"{self.state.root_path} is damaged: {error}") from error
        return found

    def is_locked(self) -> bool:
        """True when the key can only be read with the unlock key. Raises `CAError`."""
        text = statedir.read(self.state.key_path)
        with _named(self.state.key_path):
            return text is not None and keyfile.is_locked(text)

    def open(self, kek: bytes = b"") -> Identity:
        """Read certificate and key; `kek` is the unlock key, if the key file is locked.

        Raises `InvalidKEK` for a wrong unlock key, `CAError` or `StateError` if a file is damaged
        or missing.
        """
        with self._lock:
            text = statedir.read(self.state.key_path)
            if text is None:
                raise StateError(f"{self.state.key_path} is missing")
            with _named(self.state.key_path):
                file = keyfile.read(text, kek)
            self._cert_pem = self._matching_certificate(file)
            self._file = file
            return self.identity()

    def _matching_certificate(self, file: KeyFile) -> bytes:
        # The certificate is written to a temporary file first, then the key is replaced, then the
        # certificate is renamed. After a crash in between, the temporary file has the matching
        # certificate.
        key = keys.load(file.key_pem)
        cert = statedir.read(self.state.cert_path)
        if cert is not None and _fits(cert, key):
            return cert
        beside = statedir.read(self.state.cert_temp_path)
        if beside is not None and _fits(beside, key):
            os.replace(self.state.cert_temp_path, self.state.cert_path)
            sync_directory(self.state.certificates)
            return beside
        raise StateError(
            f"{self.state.cert_path} is missing, damaged, or does not belong to the node's key"
        )

    def file(self) -> KeyFile:
        """The opened key file. Raises `StateError` before `open`."""
        if self._file is None:
            raise StateError("the node's key is not open")
        return self._file

    def identity(self) -> Identity:
        """Return the identity in the certificate. Raises `StateError` before `open`."""
        with self._lock:
            return identity(KeyPair(self._cert_pem, self.file().key_pem))

    def write(self, pair: KeyPair, kek: KEK | None = None) -> Identity:
        """Replace certificate and key together, and keep the raft keys. Returns the new identity.

        With `kek` the unlock key is replaced, too, so that the new private key is never on disk
        without encryption.
        """
        with self._lock:
            new = identity(pair)
            plain = pem.encode(pem.PemBlock("PRIVATE KEY", pem.first(pair.key_pem).der))
            file = replace(self._file or KeyFile(plain), key_pem=plain)
            # A manager may have received a newer unlock key since it requested this one. Then it
            # keeps the newer one: otherwise its key could be without encryption until the cluster
            # object changes again.
            if kek is not None and not (new.is_manager and kek.version < file.kek.version):
                file = file.adopt_kek(kek)
            self.state.prepare()
            cert = pem.normalize(pair.cert_pem)
            statedir.write_atomically(self.state.cert_temp_path, cert, statedir.PUBLIC)
            self._write_key(file)
            os.replace(self.state.cert_temp_path, self.state.cert_path)
            sync_directory(self.state.certificates)
            self._cert_pem = cert
            return new

    def update(self, change: Callable[[KeyFile], KeyFile]) -> KeyFile:
        """Rewrite the key file with the result of `change`, if that differs."""
        with self._lock:
            old = self.file()
            new = change(old)
            if new != old:
                self._write_key(new)
            return new

    def _write_key(self, file: KeyFile) -> None:
        statedir.write_atomically(
            self.state.key_path, keyfile.write(file, self._entropy), statedir.PRIVATE
        )
        self._file = file


@contextlib.contextmanager
def _named(path: Path) -> Iterator[None]:
    """Add the file's path to errors about damage. A wrong unlock key is not damage."""
    try:
        yield
    except InvalidKEK:
        raise
    except CAError as error:
        raise StateError(f"{path} is damaged: {error}") from error


def _fits(cert: bytes, key: keys.PrivateKey) -> bool:
    try:
        parsed = chains.parse(cert)
    except CAError:
        return False
    return bool(parsed) and keys.matches(parsed[0], key)
