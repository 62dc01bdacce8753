"""A user's key and certificates, in the files that docker reads. The key never leaves this host."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarmctl.errors import CliError

CSR_BYTES_MAX = 64 * 1024


def new_key_and_csr() -> tuple[str, str]:
    """Return a new P-256 key and a certificate request for it, both as PEM."""
    key, pem = ec.generate_private_key(ec.SECP256R1()), serialization.Encoding.PEM
    request = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(key, hashes.SHA256())
    text = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return text.decode(), request.public_bytes(pem).decode()


def read_csr(path: str) -> str:
    """Return the certificate request in a file, and nothing else that is in it. Raises CliError."""
    with _explained(f"read {path}"), open(path, encoding="ascii", errors="replace") as file:
        text = file.read(CSR_BYTES_MAX)
    found = re.search(
        r"-----BEGIN ((?:NEW )?CERTIFICATE REQUEST)-----.*?-----END \1-----", text, re.S
    )
    if found is None:
        raise CliError(f"{path} is not a certificate request in PEM format")
    return found[0] + "\n"


class UserFiles:
    """Writes ca.pem, cert.pem and key.pem, for their owner only. A context manager.

    Entering the context checks that the directory is writable, before the daemon is called.
    Existing files are replaced only when all new files are complete. The methods raise CliError.
    """

    def __init__(self, directory: str, key: str | None, *, force: bool) -> None:
        """Without `key`, key.pem is not changed. With `force`, existing files are replaced."""
        self.directory = os.path.abspath(directory)
        self._key = key
        self._force = force
        self._names = ["ca.pem", "cert.pem", *(["key.pem"] if key is not None else [])]
        self._staging = ""
        self._is_new = False  # the directory was made here
        self._is_complete = False  # the staged files are all there, and worth keeping

    def path(self, name: str) -> str:
        """Return the absolute path of the file `name`."""
        return os.path.join(self.directory, name)

    def __enter__(self) -> Self:
        self._check_free()
        try:
            with _explained(f"write to {self.directory}"):
                self._is_new = not os.path.exists(self.directory)
                os.makedirs(self.directory, mode=0o700, exist_ok=True)
                self._staging = tempfile.mkdtemp(prefix="new-", dir=self.directory)
                if self._key is not None:
                    self._stage("key.pem", self._key)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *raised: object) -> None:
        if self._staging and not self._is_complete:
            shutil.rmtree(self._staging, ignore_errors=True)
        for directory in (self._staging, self.directory if self._is_new else ""):
            with contextlib.suppress(OSError):
                os.rmdir(directory)  # only if it is empty

    def finish(self, ca: str, certificate: str) -> None:
        """Write the certificates, and move all files to their places.

        Raises `CliError`, which says where the new files are.
        """
        with _explained(f"write to {self.directory}"):
            self._stage("ca.pem", ca)
            self._stage("cert.pem", certificate)
        self._is_complete = True
        try:
            self._check_free()
            for name in self._names:
                with _explained(f"write {self.path(name)}"):
                    os.replace(os.path.join(self._staging, name), self.path(name))
        except CliError as error:
            raise CliError(f"{error.message}\nThe new files are in {self._staging}.") from None

    def _check_free(self) -> None:
        for path in map(self.path, self._names):
            if os.path.isdir(path):
                raise CliError(f"{path} is a directory")
            if os.path.lexists(path) and not self._force:
                raise CliError(f"{path} exists: choose another --out, or replace it with --force")

    def _stage(self, name: str, text: str) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        with open(os.open(os.path.join(self._staging, name), flags, 0o600), "w") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())


@contextlib.contextmanager
def _explained(action: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CliError(f"cannot {action}: {error.strerror or error}") from None
