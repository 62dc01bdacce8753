"""Create, sign and read node certificates.

Only the public key of a signing request is used. All names in the certificate come from the
manager's own records. `now` is in seconds since the epoch; serial numbers come from `entropy`.

See docs/reference/protocol.md#node-certificates.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID, PublicKeyAlgorithmOID
from msgspec import Struct

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.base.timestamps import seconds
from swarmd.cluster.ca import chains, keys, pem
from swarmd.cluster.ca.errors import CAError, InvalidCSR, NoSigner
from swarmd.cluster.ca.randomness import RandomSource
from swarmd.cluster.model.names import CA_ROLE, MANAGER_ROLE, WORKER_ROLE

DEFAULT_EXPIRY = 2160 * 3600.0
EXPIRY_MIN = 3600.0
BACKDATE = 3600.0
CSR_BYTES_MAX = 64 * 1024
# Maximum line ends in a request. One of that size in the usual form has about 1,000.
CSR_LINE_ENDS_MAX = 4096
_SERIAL_BYTES = 20
_STRING_TYPES: Any = getattr(x509.name, "_ASN1Type", None)
_PRINTABLE = re.compile(r"[A-Za-z0-9 '()+,./:=?-]*\Z")
_CSR_LABELS = ("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST")
_KEY_ALGORITHMS = (
    PublicKeyAlgorithmOID.EC_PUBLIC_KEY,
    PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5,
    PublicKeyAlgorithmOID.ED25519,
)
_NODE_KEY_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=True,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)
_NODE_PURPOSES = x509.ExtendedKeyUsage(
    [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
)
_NO_CA = x509.BasicConstraints(ca=False, path_length=None)
_NODE_EXTENSIONS: list[x509.Extension[Any]] = [
    x509.Extension(value.oid, critical, value)
    for value, critical in ((_NODE_KEY_USAGE, True), (_NODE_PURPOSES, False), (_NO_CA, True))
]


class KeyPair(Confidential, frozen=True):
    """A node's certificate chain and its private key, ready for TLS: PEM without headers."""

    cert_pem: bytes
    key_pem: bytes


class Identity(Struct, frozen=True):
    """Who a node is, according to its certificate. Times are seconds since the epoch."""

    node_id: str
    organization: str
    role: str
    pair: KeyPair
    not_before: float
    not_after: float

    @property
    def is_manager(self) -> bool:
        """True for a certificate with the manager role."""
        return self.role == MANAGER_ROLE


def new_csr(key: keys.PrivateKey) -> bytes:
    """Return a certificate signing request with an empty subject, as engines send it."""
    builder = x509.CertificateSigningRequestBuilder(subject_name=x509.Name([]))
    return builder.sign(key, keys.signature_hash(key)).public_bytes(Encoding.PEM)


def new_key_and_csr() -> tuple[bytes, bytes]:
    """Return a new private key for a node (PKCS#8 PEM) and a certificate signing request for it."""
    key = keys.new_key()
    return keys.to_pkcs8(key), new_csr(key)


def identity(pair: KeyPair) -> Identity:
    """Read who a node is from its certificate.

    Raises `InvalidPEM`, or `CAError` when key and certificate do not belong together.
    """
    certificates = chains.parse(pair.cert_pem)
    if not certificates:
        raise CAError("no certificates to validate")
    leaf = certificates[0]
    if not keys.matches(leaf, keys.load(pair.key_pem)):
        raise CAError("tls: private key does not match public key")
    subject = chains.subject_of(leaf)
    start, end = chains.validity(leaf)
    role = MANAGER_ROLE if MANAGER_ROLE in subject.roles else next(iter(subject.roles), "")
    return Identity(subject.node_id, subject.organization, role, pair, start, end)


def role_name(role: api.NodeRole) -> str:
    """Return the OU (organizational unit) that stands for a role in certificates.

    Raises `CAError` for an unknown role.
    """
    if role == api.NodeRole.MANAGER:
        return MANAGER_ROLE
    if role == api.NodeRole.WORKER:
        return WORKER_ROLE
    raise CAError(f"failed to parse api role: {role}")


def hosts(node_id: str, role: str) -> list[str]:
    """Return the DNS names for a node certificate, in the order that SwarmKit managers use."""
    return [role, node_id, CA_ROLE] if role == MANAGER_ROLE else [role, node_id]


def expiry_seconds(cluster: api.Cluster) -> float:
    """Return how long new node certificates are valid: as configured, but 90 days if below 1 h."""
    wanted = seconds(cluster.spec.ca_config.node_cert_expiry)
    return wanted if wanted >= EXPIRY_MIN else DEFAULT_EXPIRY


class SigningCA(Confidential, frozen=True):
    """A private key that signs certificates, and its own certificate."""

    cert_pem: bytes
    key_pem: bytes
    certificate: x509.Certificate
    key: keys.PrivateKey


class RootCA(Struct, frozen=True):
    """The trusted root certificates, their digest, and the signing key if this manager has it."""

    pem: bytes
    digest: str  # "sha256:" and 64 hexadecimal digits
    signer: SigningCA | None = None
    intermediates: bytes = b""

    def certificates(self) -> list[x509.Certificate]:
        """The trusted certificates."""
        return chains.parse(self.pem)


def sign(
    root: RootCA,
    csr_pem: bytes,
    subject: chains.Subject,
    *,
    now: float,
    entropy: RandomSource,
    expiry: float = DEFAULT_EXPIRY,
) -> bytes:
    """Sign a node certificate. Returns it followed by the root's intermediate certificates.

    `expiry` is in seconds; below one hour the default is used. Raises `NoSigner` when `root` has no
    key, `InvalidCSR` for a request that can never be signed.
    """
    if root.signer is None:
        raise NoSigner
    public_key = csr_public_key(csr_pem)
    role = subject.roles[0]
    start = whole_minute(now) - BACKDATE
    end = start + BACKDATE + (expiry if expiry >= EXPIRY_MIN else DEFAULT_EXPIRY)
    issuer_name, issuer_key = _issuer_parts(root.signer.certificate)
    names = [x509.DNSName(name) for name in hosts(subject.node_id, role)]
    builder = x509.CertificateBuilder(
        issuer_name,
        node_name(subject),
        public_key,
        new_serial(entropy),
        datetime.fromtimestamp(start, UTC),
        datetime.fromtimestamp(end, UTC),
        [
            *_NODE_EXTENSIONS,
            _extension(x509.SubjectKeyIdentifier.from_public_key(public_key)),
            issuer_key,
            _extension(x509.SubjectAlternativeName(names)),
        ],
    )
    leaf = builder.sign(root.signer.key, keys.signature_hash(root.signer.key))
    return chains.to_pem(leaf) + root.intermediates


@lru_cache(maxsize=2)
def _issuer_parts(issuer: x509.Certificate) -> tuple[x509.Name, x509.Extension[Any]]:
    """Return the name and the key identifier of a root. Reading them takes as long as signing."""
    return issuer.subject, _extension(authority_key(issuer))


def _extension(value: x509.ExtensionType) -> x509.Extension[Any]:
    return x509.Extension(value.oid, False, value)


def csr_public_key(csr_pem: bytes) -> keys.PublicKey:
    """The public key in a certificate signing request.

    Raises `InvalidCSR` if the request's own signature is wrong.
    """
    if len(csr_pem) > CSR_BYTES_MAX:
        raise InvalidCSR(_csr_error(9300, f"request is larger than {CSR_BYTES_MAX} bytes"))
    if csr_pem.count(b"\n") + csr_pem.count(b"\r") > CSR_LINE_ENDS_MAX:
        raise InvalidCSR(_csr_error(9300, "request has too many lines"))
    blocks, _ = pem.decode(csr_pem)
    if not blocks:
        raise InvalidCSR(_csr_error(9002, "CSR Decode failed"))
    if blocks[0].label not in _CSR_LABELS:
        raise InvalidCSR(_csr_error(9300, "not a csr"))
    try:
        request: Any = x509.load_der_x509_csr(blocks[0].der)  # its type lacks the next attribute
        # Restrict the key types: loading a Diffie-Hellman key tests its prime, which can take a
        # minute.
        if request.public_key_algorithm_oid not in _KEY_ALGORITHMS:
            raise InvalidCSR(_csr_error(9300, "unsupported public key"))
        key = request.public_key()
        valid = request.is_signature_valid
    except chains.PARSE_ERRORS:
        raise InvalidCSR(_csr_error(9003, "CSR Parsing failed")) from None
    if not valid:
        raise InvalidCSR(_csr_error(9300, "signature does not match"))
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= keys.RSA_BITS_MIN:
        return key
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, keys.CURVES):
        return key
    if isinstance(key, ed25519.Ed25519PublicKey):
        return key
    raise InvalidCSR(_csr_error(9300, "unsupported public key"))


def _csr_error(code: int, text: str) -> str:
    return f'failed to sign node certificate: {{"code":{code},"message":"{text}"}}'


def node_name(subject: chains.Subject) -> x509.Name:
    """The subject of a node certificate. Its parts are in SwarmKit's order: O, OU, CN."""
    own = x509.RelativeDistinguishedName([attribute(NameOID.COMMON_NAME, subject.node_id)])
    return x509.Name([*_shared_parts(subject.organization, subject.roles[0]), own])


@lru_cache(maxsize=4)
def _shared_parts(organization: str, role: str) -> tuple[x509.RelativeDistinguishedName, ...]:
    parts = (NameOID.ORGANIZATION_NAME, organization), (NameOID.ORGANIZATIONAL_UNIT_NAME, role)
    return tuple(x509.RelativeDistinguishedName([attribute(*part)]) for part in parts)


def attribute(oid: x509.ObjectIdentifier, value: str) -> x509.NameAttribute[str]:
    """One part of a certificate's subject, encoded as PrintableString where possible, as Go does.

    The library chooses UTF8String, and only a private parameter changes that. If a later version
    drops the parameter, we use the library's choice: every verifier reads both.
    """
    if _STRING_TYPES is None or not _PRINTABLE.match(value):
        return x509.NameAttribute(oid, value)
    return x509.NameAttribute(oid, value, _type=_STRING_TYPES.PrintableString)


def authority_key(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """The issuer's key identifier: its own extension, or computed when it has none."""
    try:
        own = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        digest = x509.SubjectKeyIdentifier.from_public_key(issuer.public_key()).digest
        return x509.AuthorityKeyIdentifier(digest, None, None)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


def new_serial(entropy: RandomSource) -> int:
    """A positive random serial number of at most 159 bits (20 bytes in DER)."""
    raw = bytearray(entropy.token(_SERIAL_BYTES))
    raw[0] &= 0x7F
    return int.from_bytes(raw, "big") or 1


def whole_minute(now: float) -> float:
    """`now` rounded to the nearest minute, as in the start time of SwarmKit certificates."""
    return float((now + 30) // 60 * 60)
