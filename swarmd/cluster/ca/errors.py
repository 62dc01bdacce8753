"""Errors of certificates, tokens and keys.

CAError                    plain text, code UNKNOWN (REST 500), as the engine's own errors
├── InvalidJoinToken       the text is not a join token
├── InvalidUnlockKey       the text is not an unlock key
├── InvalidPEM             the text contains no usable certificates or keys
├── InvalidRoot            a root bundle, signing certificate or key that breaks the rules
├── InvalidCSR             a signing request that cannot be used
├── ChainError             certificates that do not lead to a trusted root
│   ├── UnknownAuthority   no trusted root signed this
│   └── CertificateExpired outside its time of validity
├── NoSigner               the root's key is not here; another manager or a later root may sign
├── ExternalCAError        an external CA refused; a retry does not help
├── ExternalCAUnavailable  an external CA did not respond; retry later
├── CannotDecrypt          no key opens the sealed record
└── InvalidKEK             the key file is locked with another key
"""

from __future__ import annotations

from swarmd.base.errors import SwarmError


class CAError(SwarmError):
    """An error with certificates, tokens or keys; the text is meant for the user."""


class InvalidJoinToken(CAError):
    """The join token cannot be parsed."""

    def __init__(self, message: str = "invalid join token") -> None:
        super().__init__(message)


class InvalidUnlockKey(CAError):
    """The unlock key cannot be parsed (REST status 400)."""

    def __init__(self) -> None:
        super().__init__("invalid key string")


class InvalidPEM(CAError):
    """The text holds no usable PEM blocks."""


class InvalidRoot(CAError):
    """A root certificate, signing certificate or signing key breaks the rules."""


class InvalidCSR(CAError):
    """A certificate signing request cannot be used; a retry does not help."""


class ChainError(CAError):
    """The certificates do not form a chain to a trusted root."""


class UnknownAuthority(ChainError):
    """The certificate was not signed by a trusted root."""

    def __init__(self, message: str = "x509: certificate signed by unknown authority") -> None:
        super().__init__(message)


class CertificateExpired(ChainError):
    """The certificate is outside its time of validity."""


class NoSigner(CAError):
    """There is no signing key here. Temporary: an external CA or a new root may be configured."""

    def __init__(self) -> None:
        super().__init__("no valid signer found")


class ExternalCAError(CAError):
    """An external CA answered and refused; a retry does not help."""


class ExternalCAUnavailable(CAError):
    """An external CA could not be reached or gave no valid response; retry later."""


class CannotDecrypt(CAError):
    """The record is encrypted with a key we do not have, or is damaged."""


class InvalidKEK(CAError):
    """The key file is locked and the unlock key given does not open it."""
