"""The certificate authority of the REST API: it signs for users, and for the managers' listeners.

It has nothing in common with the swarm's root CA, so port 2377 trusts none of its certificates,
whichever program listens there. Times are seconds since the epoch.

See docs/decisions/0081-users.md.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from datetime import UTC, datetime
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from swarmd.base.errors import InvalidArgument
from swarmd.cluster.ca import chains, keys, pem
from swarmd.cluster.ca.certificates import (
    BACKDATE,
    KeyPair,
    SigningCA,
    authority_key,
    csr_public_key,
    new_serial,
)
from swarmd.cluster.ca.errors import InvalidCSR, InvalidPEM
from swarmd.cluster.ca.randomness import RandomSource
from swarmd.cluster.ca.root import ROOT_LIFETIME
from swarmd.cluster.model.resourcekind import ResourceKind

SERVER_LIFETIME_SECONDS = 30 * 24 * 3600.0
_NAME_PREFIX = "swarmd-api-ca-"


class UserCertificate(Struct, frozen=True):
    """A user's certificate, with the facts that `users.User` keeps of it."""

    pem: bytes
    fingerprint: str
    expires: float


def new_authority(now: float, entropy: RandomSource) -> SigningCA:
    """Make an authority with a fresh key and a name of its own, valid for 20 years."""
    key = keys.new_key()
    name = _name(_NAME_PREFIX + entropy.token(8).hex())
    certificate = (
        _builder(name, name, key.public_key(), now, now + ROOT_LIFETIME, entropy)
        .add_extension(_key_usage(is_ca=True), critical=True)
        # No intermediates: `is_issuer` relies on that.
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, keys.signature_hash(key))
    )
    return SigningCA(chains.to_pem(certificate), keys.to_pkcs8(key), certificate, key)


def is_issuer(common_name: str) -> bool:
    """Whether a certificate's issuer with this common name is such an authority, of any time.

    True for every spelling that OpenSSL takes for the same name. So a former manager, which knows
    the key, cannot make a certificate that passes for one of the operator's own CA.
    """
    return _NAME_PREFIX in common_name.lower()


def fingerprint(der: bytes) -> str:
    """Return the SHA-256 of a certificate, in hexadecimal."""
    return hashlib.sha256(der).hexdigest()


def requested_key(csr_pem: bytes) -> keys.PublicKey:
    """Return the key in a signing request; nothing else of it is used. Raises `InvalidArgument`."""
    try:
        return csr_public_key(csr_pem)
    except InvalidCSR:
        raise InvalidArgument(
            "invalid CSR: expected a signed certificate request in PEM format, for a key of the "
            "type P-256, P-384, P-521, Ed25519, or RSA with at least 2048 bits"
        ) from None


def sign_user(
    ca: SigningCA, name: str, key: keys.PublicKey, now: float, ttl: float, entropy: RandomSource
) -> UserCertificate:
    """Sign a certificate that is good for a client only. It ends with `ca` at the latest."""
    end = min(now + ttl, chains.validity(ca.certificate)[1])
    builder = _builder(ca.certificate.subject, _name(name), key, now, end, entropy)
    signed = _sign_leaf(ca, builder, ExtendedKeyUsageOID.CLIENT_AUTH)
    der = signed.public_bytes(Encoding.DER)
    return UserCertificate(chains.to_pem(signed), fingerprint(der), chains.validity(signed)[1])


def sign_server(ca: SigningCA, hosts: Iterable[str], now: float, entropy: RandomSource) -> KeyPair:
    """Make a key and a certificate that is good for a server only.

    `hosts` are IP addresses and DNS names in ASCII.
    """
    key, end = keys.new_key(), now + SERVER_LIFETIME_SECONDS
    builder = _builder(ca.certificate.subject, _name("swarmd"), key.public_key(), now, end, entropy)
    names = x509.SubjectAlternativeName(map(_alternative_name, hosts))
    signed = _sign_leaf(ca, builder.add_extension(names, False), ExtendedKeyUsageOID.SERVER_AUTH)
    return KeyPair(chains.to_pem(signed), keys.to_pkcs8(key))


def decode(stored: bytes) -> SigningCA:
    """Read the value in the payload of the authority's `Resource`. Raises `InvalidPEM`."""
    blocks, _ = pem.decode(stored)
    if len(blocks) != 2:
        raise InvalidPEM("the stored CA of the users is damaged")
    (certificate,), key = chains.parse(pem.encode(blocks[0])), keys.load_der(blocks[1].der)
    return SigningCA(chains.to_pem(certificate), keys.to_pkcs8(key), certificate, key)


AUTHORITY = ResourceKind[SigningCA](
    "swarmd.api-ca", "type.swarmd/api-ca", decode, lambda ca: ca.cert_pem + ca.key_pem
)
"""The certificate and the private key. The key of the only such resource is the kind's name."""


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _builder(
    issuer: x509.Name,
    subject: x509.Name,
    key: keys.PublicKey,
    now: float,
    end: float,
    entropy: RandomSource,
) -> x509.CertificateBuilder:
    start, stop = (datetime.fromtimestamp(time, UTC) for time in (now - BACKDATE, end))
    builder = x509.CertificateBuilder(issuer, subject, key, new_serial(entropy), start, stop)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)


def _sign_leaf(
    ca: SigningCA, builder: x509.CertificateBuilder, purpose: x509.ObjectIdentifier
) -> x509.Certificate:
    return (
        builder.add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(authority_key(ca.certificate), critical=False)
        .sign(ca.key, keys.signature_hash(ca.key))
    )


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
