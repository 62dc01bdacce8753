"""The cluster's root certificate: create, load, check and cross-sign it.

A `RootCA` is the bundle of certificates that nodes trust and, on managers that may sign, a signing
key. During a root rotation the bundle is still the old root, but the signing key is the new one.
Its certificate is then the cross-signed one, which is also sent with every node certificate as an
intermediate.

See docs/reference/protocol.md#root-certificate.
"""

from __future__ import annotations

from datetime import UTC, datetime

from cryptography import x509
from cryptography.x509.oid import NameOID

from swarmd import api
from swarmd.cluster.ca import certificates, chains, keys, pem, tokens
from swarmd.cluster.ca.certificates import RootCA, SigningCA
from swarmd.cluster.ca.errors import ChainError, InvalidPEM, InvalidRoot, NoSigner
from swarmd.cluster.ca.randomness import RandomSource

ROOT_CN = "swarm-ca"
ROOT_LIFETIME = 630_720_000.0
ROOT_BACKDATE = 300.0
_ROOT_KEY_USAGE = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


def digest(root_pem: bytes) -> str:
    """The digest of root certificates, as the cluster object stores it (`ca_cert_hash`)."""
    return "sha256:" + tokens.root_hash(root_pem)


def new_root(now: float, entropy: RandomSource, cn: str = ROOT_CN) -> RootCA:
    """Make a self-signed root with a fresh P-256 key, valid for 20 years."""
    key = keys.new_key()
    name = x509.Name([certificates.attribute(NameOID.COMMON_NAME, cn)])
    public = key.public_key()
    start = certificates.whole_minute(now) - ROOT_BACKDATE
    certificate = (
        x509.CertificateBuilder(name, name, public)
        .serial_number(certificates.new_serial(entropy))
        .not_valid_before(datetime.fromtimestamp(start, UTC))
        .not_valid_after(datetime.fromtimestamp(start + ROOT_LIFETIME, UTC))
        .add_extension(_ROOT_KEY_USAGE, critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .sign(key, keys.signature_hash(key))
    )
    text = chains.to_pem(certificate)
    return RootCA(text, digest(text), SigningCA(text, keys.to_sec1(key), certificate, key))


def load_root(
    root_pem: bytes,
    now: float,
    *,
    signing_cert: bytes = b"",
    signing_key: bytes = b"",
    intermediates: bytes = b"",
) -> RootCA:
    """Check a root bundle, and the signing key that comes with it, by SwarmKit's rules.

    Without `signing_cert` and `signing_key`, the result can only verify certificates. Raises
    `InvalidRoot`, `InvalidPEM` or `ChainError` with the texts of a SwarmKit manager.
    """
    roots = _roots(root_pem, now)
    middle = _intermediates(intermediates, root_pem, now)
    signer = None
    if signing_cert or signing_key:
        signer = _signer(signing_cert, signing_key, [*middle], roots, now)
        if middle and not _same_subject_and_key(middle[0], signer.certificate):
            raise InvalidRoot(
                "invalid intermediate chain - the first intermediate must have the same subject "
                "and public key as the signing cert"
            )
    return RootCA(root_pem, digest(root_pem), signer, intermediates)


def _roots(root_pem: bytes, now: float) -> list[x509.Certificate]:
    try:
        roots = chains.parse(root_pem)
    except InvalidPEM as error:
        raise InvalidRoot(f"invalid root certificates: {error}") from None
    if not roots:
        raise InvalidRoot("no valid root CA certificates found")
    for root in roots:
        _check_algorithm(root)
        try:
            chains.find_path([root], [root], now)
        except ChainError as error:
            raise InvalidRoot(f"error while validating Root CA Certificate: {error}") from None
    return roots


def _intermediates(text: bytes, root_pem: bytes, now: float) -> tuple[x509.Certificate, ...]:
    if not text:
        return ()
    try:
        return chains.verify(text, root_pem, now).certificates
    except (ChainError, InvalidPEM) as error:
        raise InvalidRoot(f"invalid intermediate chain: {error}") from None


def _signer(
    cert: bytes,
    key: bytes,
    middle: list[x509.Certificate],
    roots: list[x509.Certificate],
    now: float,
) -> SigningCA:
    if not cert or not key:
        raise InvalidRoot("must provide both a signing key and a signing cert, or neither")
    try:
        parsed = chains.parse(cert)
    except InvalidPEM as error:
        raise InvalidRoot(f"invalid signing CA cert: {error}") from None
    if not parsed:
        raise InvalidRoot("no valid signing CA certificates found")
    _check_algorithm(parsed[0])
    try:
        chains.find_path([parsed[0], *middle], roots, now)
    except ChainError as error:
        raise InvalidRoot(
            "error while validating signing CA certificate against roots and intermediates: "
            f"{error}"
        ) from None
    try:
        private = keys.load(key)
    except InvalidPEM as error:
        raise InvalidRoot(f"malformed private key: {error}") from None
    keys.check_match(parsed[0], private)
    return SigningCA(cert, key, parsed[0], private)


def _check_algorithm(certificate: x509.Certificate) -> None:
    algorithm = certificate.signature_algorithm_oid
    if algorithm not in _ALGORITHMS:
        name = _REFUSED.get(algorithm, algorithm.dotted_string)
        raise InvalidRoot(f"unsupported signature algorithm: {name}")


_OID = x509.oid.SignatureAlgorithmOID
_ALGORITHMS = (
    _OID.RSA_WITH_SHA256,
    _OID.RSA_WITH_SHA384,
    _OID.RSA_WITH_SHA512,
    _OID.ECDSA_WITH_SHA256,
    _OID.ECDSA_WITH_SHA384,
    _OID.ECDSA_WITH_SHA512,
)
_REFUSED = {  # names as Go writes them
    _OID.ED25519: "Ed25519",
    _OID.RSA_WITH_SHA1: "SHA1-RSA",
    _OID.ECDSA_WITH_SHA1: "ECDSA-SHA1",
    _OID.RSA_WITH_MD5: "MD5-RSA",
    _OID.RSASSA_PSS: "SHA256-RSAPSS",
}


def _same_subject_and_key(left: x509.Certificate, right: x509.Certificate) -> bool:
    return chains.issuer_of(left) == chains.issuer_of(right)


def cross_sign(root: RootCA, other_pem: bytes) -> bytes:
    """Sign the root `other_pem` with the key of `root`. Returns the new certificate as PEM.

    It keeps the other root's name, key, serial, validity and extensions. Unlike a SwarmKit manager
    we add an authority key identifier. Go ignores it; OpenSSL needs it to see that the result is
    not self-signed. Raises `NoSigner`, `InvalidRoot`.
    """
    if root.signer is None:
        raise NoSigner
    try:
        others = chains.parse(other_pem)
    except InvalidPEM:
        others = []
    if len(others) != 1:
        raise InvalidRoot("could not parse new CA certificate")
    other = others[0]
    if not chains.is_ca(other):
        raise InvalidRoot("certificate not a CA")
    signer = root.signer
    builder = (
        x509.CertificateBuilder(signer.certificate.subject, other.subject, other.public_key())
        .serial_number(other.serial_number)
        .not_valid_before(other.not_valid_before_utc)
        .not_valid_after(other.not_valid_after_utc)
    )
    for extension in other.extensions:
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    builder = builder.add_extension(certificates.authority_key(signer.certificate), critical=False)
    return chains.to_pem(builder.sign(signer.key, keys.signature_hash(signer.key)))


def root_from_api(root: api.RootCA, now: float) -> RootCA:
    """Check the root in a cluster object, and return it.

    During a rotation, the trusted certificates are still the old ones, but the signing key is that
    of the new root. Raises `InvalidRoot`, `InvalidPEM` or `ChainError`.
    """
    cert, key, middle = root.ca_cert, root.ca_key, b""
    if root.HasField("root_rotation"):
        cert = middle = root.root_rotation.cross_signed_ca_cert
        key = root.root_rotation.ca_key
    return load_root(
        root.ca_cert,
        now,
        signing_cert=cert if key else b"",
        signing_key=key,
        intermediates=middle,
    )


class RootCheck:
    """Checks the root of a cluster object, and remembers the last valid one.

    It is called on every change of the cluster object, and reading keys and certificates costs more
    than the rest of such a change.
    """

    def __init__(self) -> None:
        self._parts: tuple[bytes, ...] = ()
        self._valid = (0.0, 0.0)

    def check(self, root: api.RootCA, now: float) -> None:
        """Raise `InvalidRoot`, `InvalidPEM` or `ChainError` when the root is not valid."""
        parts = (root.ca_cert, root.ca_key, root.root_rotation.SerializeToString())
        if parts == self._parts and self._valid[0] <= now <= self._valid[1]:
            return
        self._parts = ()
        loaded = root_from_api(root, now)
        certificates = loaded.certificates() + chains.parse(loaded.intermediates)
        if loaded.signer is not None:
            certificates.append(loaded.signer.certificate)
        starts, ends = zip(*map(chains.validity, certificates), strict=True)
        self._parts, self._valid = parts, (max(starts), min(ends))


def wanted_issuer(root: api.RootCA) -> chains.Issuer:
    """The root that should have signed all node certificates: during a rotation, the new one.

    Raises `InvalidRoot`.
    """
    wanted = root.root_rotation.ca_cert if root.HasField("root_rotation") else root.ca_cert
    try:
        parsed = chains.parse(wanted)
    except InvalidPEM:
        parsed = []
    if not parsed:
        raise InvalidRoot("invalid certificate in cluster root CA object")
    return chains.issuer_of(parsed[0])


def trust_bundle(root: api.RootCA) -> bytes:
    """The roots that a manager should trust now. During a rotation the new one is included.

    OpenSSL needs the new one to accept chains made during a rotation.
    """
    if not root.HasField("root_rotation"):
        return root.ca_cert
    return pem.normalize(root.ca_cert) + pem.normalize(root.root_rotation.ca_cert)


def manager_roots(stored: api.RootCA, node_roots_pem: bytes, cert_pem: bytes) -> bytes:
    """The roots of a manager's store or those of its node, whichever are newer.

    Either can learn first that a rotation has ended: the store from the log, the node from its
    session. A rotation ends only after every node has renewed, so the newer root is the one that
    has signed the node's certificate, `cert_pem`, directly.
    """
    if stored.ca_cert != node_roots_pem:
        leaf = chains.parse(cert_pem)[0]
        if not any(chains.is_signed_by(leaf, root) for root in chains.parse(stored.ca_cert)):
            return node_roots_pem
    return trust_bundle(stored)


def new_root_object(root: RootCA, entropy: RandomSource, fips: bool = False) -> api.RootCA:
    """The `RootCA` message of a new cluster, with two new join tokens.

    `fips`: whether the cluster requires FIPS, which is part of its join tokens.
    """
    return api.RootCA(
        ca_cert=root.pem,
        ca_key=root.signer.key_pem if root.signer else b"",
        ca_cert_hash=root.digest,
        join_tokens=api.JoinTokens(
            worker=tokens.join_token(root.pem, entropy, fips),
            manager=tokens.join_token(root.pem, entropy, fips),
        ),
    )
