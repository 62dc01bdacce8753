"""Read certificates, and check chains the way Go's verifier does.

OpenSSL cannot check SwarmKit chains during a root rotation: the cross-signed root has equal subject
and issuer and no authority key id, so OpenSSL takes it for an unknown self-signed certificate. The
verifier of the cryptography library accepts it. Callers verify here first and then pass
`Verified.trust_pem` to TLS.

See docs/reference/protocol.md#tls.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import product
from typing import NoReturn, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509 import verification
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from swarmd import api
from swarmd.cluster.ca import pem
from swarmd.cluster.ca.errors import CertificateExpired, ChainError, InvalidPEM, UnknownAuthority

E = TypeVar("E", bound=x509.ExtensionType)

CERTIFICATES_PER_CHAIN_MAX = 16
_KNOWN_CRITICAL = (
    x509.BasicConstraints,
    x509.KeyUsage,
    x509.ExtendedKeyUsage,
    x509.SubjectAlternativeName,
)
# Exceptions of the library for damaged input; they have no common base class.
PARSE_ERRORS = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
_STRONG = (hashes.SHA256, hashes.SHA384, hashes.SHA512)
_HOUR = 3600.0


class Subject(Struct, frozen=True):
    """The identity in a certificate: node id, cluster id and roles."""

    node_id: str
    organization: str
    roles: tuple[str, ...]


class Issuer(Struct, frozen=True):
    """The signer of a certificate, as nodes report it: name and public key, both DER."""

    subject: bytes
    public_key: bytes


class Verified(Struct, frozen=True):
    """A certificate chain after its verification, with the path to the trusted root."""

    certificates: tuple[x509.Certificate, ...]  # as presented, leaf first
    path: tuple[x509.Certificate, ...]  # leaf .. trusted root

    @property
    def leaf(self) -> x509.Certificate:
        """The certificate of the node itself."""
        return self.certificates[0]

    @property
    def issuer(self) -> Issuer:
        """The signer of the leaf. A root that was given alone is its own issuer."""
        return issuer_of(self.path[min(1, len(self.path) - 1)])

    @property
    def trust_pem(self) -> bytes:
        """The certificates that OpenSSL must trust besides the roots to accept this chain."""
        return b"".join(to_pem(certificate) for certificate in self.certificates[1:])


def to_pem(certificate: x509.Certificate) -> bytes:
    """One certificate as PEM."""
    return certificate.public_bytes(Encoding.PEM)


def parse(text: bytes) -> list[x509.Certificate]:
    """Return all certificates of a PEM bundle. Raises `InvalidPEM` with a SwarmKit manager's text.

    Anything after the last block, and any block that is not a certificate, is refused.
    """
    blocks, rest = pem.decode(text)
    if rest:
        raise InvalidPEM('{"code":1002,"message":"Failed to decode certificate"}')
    if len(blocks) > CERTIFICATES_PER_CHAIN_MAX:
        raise InvalidPEM(f"more than {CERTIFICATES_PER_CHAIN_MAX} certificates")
    return [_load(block) for block in blocks]


def _load(block: pem.PemBlock) -> x509.Certificate:
    try:
        certificate = x509.load_der_x509_certificate(block.der)
        # The library parses on demand. Read these fields now, so that damaged ones raise here.
        _ = certificate.extensions, certificate.subject, certificate.issuer
        certificate.public_key()
    except PARSE_ERRORS:
        raise InvalidPEM('{"code":1003,"message":"Failed to parse certificate"}') from None
    return certificate


def subject_of(certificate: x509.Certificate) -> Subject:
    """The identity in a node certificate; missing parts are empty.

    Of several common names the last counts, of several organizations the first, as in Go.
    """
    values: defaultdict[str, list[str]] = defaultdict(list)
    for part in certificate.subject:
        value = part.value
        text = value if isinstance(value, str) else value.decode("latin-1")
        values[part.oid.dotted_string].append(text)
    return Subject(
        node_id=next(reversed(values[NameOID.COMMON_NAME.dotted_string]), ""),
        organization=next(iter(values[NameOID.ORGANIZATION_NAME.dotted_string]), ""),
        roles=tuple(values[NameOID.ORGANIZATIONAL_UNIT_NAME.dotted_string]),
    )


def issuer_of(signer: x509.Certificate) -> Issuer:
    """Name and public key of the certificate `signer`, as nodes report their issuer."""
    return Issuer(signer.subject.public_bytes(), spki(signer))


def spki(certificate: x509.Certificate) -> bytes:
    """Return the certificate's public key as SubjectPublicKeyInfo, DER."""
    return certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def tls_info(roots_pem: bytes, issuer: Issuer) -> api.NodeTLSInfo:
    """Return what a node reports to managers about its root and its certificate's issuer.

    A root rotation ends when all nodes report the new issuer.
    """
    return api.NodeTLSInfo(
        trust_root=roots_pem,
        cert_issuer_subject=issuer.subject,
        cert_issuer_public_key=issuer.public_key,
    )


def validity(certificate: x509.Certificate) -> tuple[float, float]:
    """First and last moment of validity, seconds since the epoch."""
    return (
        certificate.not_valid_before_utc.timestamp(),
        certificate.not_valid_after_utc.timestamp(),
    )


def verify(
    chain_pem: bytes, roots_pem: bytes, now: float, *, allow_expired: bool = False
) -> Verified:
    """Check a leaf with its intermediates against a root bundle at time `now`.

    Every certificate must be signed by the next one and be valid now. With `allow_expired`
    there must be one moment at which all of them, root included, were valid.
    Raises `ChainError` (`UnknownAuthority`, `CertificateExpired`) or `InvalidPEM`.
    """
    chain = parse(chain_pem)
    if not chain:
        raise InvalidPEM("no certificates to validate")
    roots = parse(roots_pem)
    for number, certificate in enumerate(chain, start=1):
        _check_time(certificate, number, now, allow_expired)
        if number > 1:
            _check_link(chain[number - 2], certificate, number)
    if allow_expired:
        path = _path_at_some_time(chain, roots)
    else:
        path = find_path(chain, roots, now)
    return Verified(tuple(chain), tuple(path))


def _path_at_some_time(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]
) -> list[x509.Certificate]:
    moment = validity(chain[0])[1] + _HOUR
    failure: ChainError | None = None
    for certificate in chain:
        until = validity(certificate)[1]
        if until >= moment:
            continue
        moment = until
        try:
            return find_path(chain, roots, moment)
        except ChainError as error:
            failure = error
    if isinstance(failure, CertificateExpired) or failure is None:
        raise CertificateExpired(
            "there is no time span for which all of the certificates, including a root, are valid"
        )
    raise failure


def find_path(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], now: float
) -> list[x509.Certificate]:
    """Return a path from the first of `chain` to one of `roots`, through the others of `chain`.

    Raises `CertificateExpired` if the leaf or a signer is not valid at `now`, `ChainError` if the
    leaf cannot be a node's, and otherwise `UnknownAuthority`. The texts are those of Go, followed
    by the library's reason if it refuses a chain that one of the roots has signed.
    """
    leaf, *intermediates = chain[:CERTIFICATES_PER_CHAIN_MAX]
    _check_usage(leaf)
    check_times([leaf], now)
    if leaf in roots:
        return [leaf]
    if not roots:
        raise UnknownAuthority
    try:
        return _verifier(roots, now).verify(leaf, intermediates).chain
    except verification.VerificationError as error:
        # The library has one error for all causes, and callers act on two of them.
        presented = [leaf, *intermediates]
        trusted = [root for child, root in product(presented, roots) if is_signed_by(child, root)]
        if not trusted:
            raise UnknownAuthority from None
        check_times([*intermediates, *trusted], now)
        raise UnknownAuthority(f"{UnknownAuthority()} ({error})") from None


def _verifier(roots: Sequence[x509.Certificate], now: float) -> verification.ClientVerifier:
    # The default policies are those of the web, which demand extensions that SwarmKit omits.
    anything = verification.ExtensionPolicy.permit_all()
    signers = anything.require_present(
        x509.BasicConstraints, verification.Criticality.AGNOSTIC, _check_signer
    )
    return (
        verification.PolicyBuilder()
        .store(verification.Store(list(roots)))
        .time(datetime.fromtimestamp(now, UTC))
        .extension_policies(ca_policy=signers, ee_policy=anything)
        .build_client_verifier()
    )


def _check_signer(
    _policy: verification.Policy, signer: x509.Certificate, _constraints: x509.BasicConstraints
) -> None:
    if not is_ca(signer):
        raise ValueError("the certificate may not sign others")


def check_times(certificates: Sequence[x509.Certificate], now: float) -> None:
    """Raise `CertificateExpired`, with Go's text, for the first that is not valid at `now`."""
    for certificate in certificates:
        if not _valid_at(certificate, now):
            _raise_expired(certificate, now)


def is_signed_by(certificate: x509.Certificate, signer: x509.Certificate) -> bool:
    """True when `signer` is a CA certificate whose key signed `certificate`."""
    if not is_ca(signer) or not has_strong_signature(certificate):
        return False
    try:
        certificate.verify_directly_issued_by(signer)
    except (InvalidSignature, ValueError, TypeError, UnsupportedAlgorithm):
        return False
    return True


def has_signed_intermediate(root: x509.Certificate, other: x509.Certificate, now: float) -> bool:
    """True when `root` signed `other` directly, and `other` may sign node certificates now."""
    return (
        is_signed_by(other, root)
        and _allows_depth(root, 1)
        and is_ca(other)
        and _valid_at(root, now)
        and _valid_at(other, now)
    )


def is_ca(certificate: x509.Certificate) -> bool:
    """True when the certificate may sign others: basic constraints and key usage allow it."""
    constraints = _extension(certificate, x509.BasicConstraints)
    if constraints is None or not constraints.ca or _has_unknown_limits(certificate):
        return False
    usage = _extension(certificate, x509.KeyUsage)
    return usage is None or usage.key_cert_sign


def has_strong_signature(certificate: x509.Certificate) -> bool:
    """True for SHA-256, 384, 512 (or a scheme that has no separate hash, such as Ed25519)."""
    try:
        algorithm = certificate.signature_hash_algorithm
    except UnsupportedAlgorithm:
        return False
    return algorithm is None or isinstance(algorithm, _STRONG)


def _allows_depth(signer: x509.Certificate, intermediates: int) -> bool:
    constraints = _extension(signer, x509.BasicConstraints)
    limit = None if constraints is None else constraints.path_length
    return limit is None or intermediates <= limit


def _check_usage(leaf: x509.Certificate) -> None:
    if _has_unknown_limits(leaf):
        raise ChainError("x509: unhandled critical extension")
    usage = _extension(leaf, x509.ExtendedKeyUsage)
    if usage is None:
        return
    allowed = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE)
    if not any(oid in allowed for oid in usage):
        raise ChainError("x509: certificate specifies an incompatible key usage")


def _has_unknown_limits(certificate: x509.Certificate) -> bool:
    return any(
        extension.critical and not isinstance(extension.value, _KNOWN_CRITICAL)
        for extension in certificate.extensions
    )


def _extension(certificate: x509.Certificate, kind: type[E]) -> E | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _valid_at(certificate: x509.Certificate, now: float) -> bool:
    start, end = validity(certificate)
    return start <= now <= end


def _check_time(
    certificate: x509.Certificate, number: int, now: float, allow_expired: bool
) -> None:
    start, end = validity(certificate)
    where = f"certificate ({number} - {subject_of(certificate).node_id})"
    if now < start:
        raise CertificateExpired(f"{where} not valid before {_date(start)}")
    if now > end and not allow_expired:
        raise CertificateExpired(f"{where} not valid after {_date(end)}")


def _check_link(child: x509.Certificate, parent: x509.Certificate, number: int) -> None:
    if not is_signed_by(child, parent):
        names = [subject_of(certificate).node_id for certificate in (child, parent)]
        raise ChainError(
            f"certificates do not form a chain: ({number - 1} - {names[0]}) "
            f"is not signed by ({number} - {names[1]})"
        )


def _raise_expired(certificate: x509.Certificate, now: float) -> NoReturn:
    start, end = validity(certificate)
    relation = f"before {_stamp(start)}" if now < start else f"after {_stamp(end)}"
    raise CertificateExpired(
        "x509: certificate has expired or is not yet valid: "
        f"current time {_stamp(now)} is {relation}"
    )


def _date(moment: float) -> str:
    return datetime.fromtimestamp(moment, UTC).strftime("%a, %d %b %Y %H:%M:%S UTC")


def _stamp(moment: float) -> str:
    return datetime.fromtimestamp(int(moment), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
