"""Reads the identity of a caller: from its certificate, or from what a forwarding manager says.

It only reads; `authorize` decides whether to believe it.
"""

from __future__ import annotations

from collections.abc import Iterable

from cryptography import x509
from msgspec import Struct

from swarmd.cluster.ca import chains
from swarmd.cluster.ca.chains import Subject

FORWARDED = "forwarded_cert"
FORWARDED_ID = "forwarded_cert_cn"
FORWARDED_ORGANIZATION = "forwarded_cert_org"
FORWARDED_ROLE = "forwarded_cert_ou"
REMOTE_ADDR = "remote_addr"
REDIRECT = "redirect"
# In a request to join: the node ids of the managers that the caller knows, separated by commas.
KNOWN_MANAGERS = "swarmd-known-managers"


class CertificateSubject(Subject, frozen=True):
    """The node id, cluster id and roles in the verified certificate of a connection."""

    not_after: float
    """Unix time in seconds. Calls are refused from then on, also on existing connections."""


def subject_of(der: bytes) -> CertificateSubject:
    """Read the subject of a certificate. Raises `ValueError` if that is not possible."""
    certificate = x509.load_der_x509_certificate(der)
    found = chains.subject_of(certificate)
    until = certificate.not_valid_after_utc.timestamp()
    return CertificateSubject(found.node_id, found.organization, found.roles, until)


class Forwarded(Struct, frozen=True):
    """What the metadata of a forwarded call claims about its original caller."""

    node_id: str
    organization: str
    roles: tuple[str, ...]
    remote_addr: str

    @property
    def complete(self) -> bool:
        """False when the original caller had no certificate."""
        return bool(self.node_id and self.organization and self.roles)


def known_managers(metadata: Iterable[tuple[str, str]]) -> frozenset[str] | None:
    """Return the node ids of the managers that a caller says it knows; None if it does not say."""
    value = dict(metadata).get(KNOWN_MANAGERS)
    return None if value is None else frozenset(value.split(","))


def forwarded(metadata: Iterable[tuple[str, str]]) -> Forwarded | None:
    """Return what a forwarded call claims about its original caller; None for other calls.

    A forwarded call has exactly one `forwarded_cert` in its metadata, with the value "true".
    """
    values: dict[str, list[str]] = {}
    for key, value in metadata:
        values.setdefault(key, []).append(value)
    if values.get(FORWARDED) != ["true"]:
        return None
    return Forwarded(
        node_id=_first(values, FORWARDED_ID),
        organization=_first(values, FORWARDED_ORGANIZATION),
        roles=tuple(values.get(FORWARDED_ROLE, ())),
        remote_addr=_first(values, REMOTE_ADDR),
    )


def _first(values: dict[str, list[str]], key: str) -> str:
    found = values.get(key)
    return found[0] if found else ""
