"""Requests to and responses from an external CA: the cfssl signing protocol as values.

They are built and read here; `swarmd.manager.caserver.external` sends them.

See docs/reference/protocol.md#external-cas.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from swarmd import api
from swarmd.cluster.ca import certificates, chains, keys, pem
from swarmd.cluster.ca.certificates import RootCA
from swarmd.cluster.ca.errors import ExternalCAError, ExternalCAUnavailable, NoSigner

PROFILE_CROSS_SIGN = "CA"
RESPONSE_BYTES_MAX = 256 * 1024
TIMEOUT_SECONDS = 5.0
_NAMES = (
    ("C", NameOID.COUNTRY_NAME),
    ("ST", NameOID.STATE_OR_PROVINCE_NAME),
    ("L", NameOID.LOCALITY_NAME),
    ("O", NameOID.ORGANIZATION_NAME),
    ("OU", NameOID.ORGANIZATIONAL_UNIT_NAME),
)


def urls_for(wanted: bytes, current: bytes, external: Iterable[api.ExternalCA]) -> list[str]:
    """Return the URLs of those `external` CAs that sign for the root `wanted`, in their order.

    An external CA without its own root certificate belongs to the `current` root.
    """
    return [
        entry.url
        for entry in external
        if entry.protocol == api.ExternalCA.CFSSL
        and pem.normalize(entry.ca_cert or current) == pem.normalize(wanted)
    ]


def urls_of_cluster(cluster: api.Cluster) -> list[str]:
    """Return the URLs that sign node certificates now: those of the new root during a rotation."""
    root = cluster.root_ca
    wanted = root.root_rotation.ca_cert if root.HasField("root_rotation") else root.ca_cert
    return urls_for(wanted, root.ca_cert, cluster.spec.ca_config.external_cas)


def sign_request(csr_pem: bytes, subject: chains.Subject) -> bytes:
    """Build a request to an external CA for a node certificate: the JSON body of a POST."""
    role = subject.roles[0]
    return _request(
        csr_pem,
        hosts=certificates.hosts(subject.node_id, role),
        subject={
            "CN": subject.node_id,
            "names": [{"O": subject.organization, "OU": role}],
            "SerialNumber": "",
        },
    )


def cross_sign_request(root: RootCA) -> bytes:
    """Build a request to the external CA of the old root to sign the certificate of the new `root`.

    The key of `root` must be here, otherwise raises `NoSigner`. cfssl ignores most extensions of a
    request, so the basic constraints are sent as a separate field.
    """
    if root.signer is None:
        raise NoSigner
    certificate = root.signer.certificate
    builder = x509.CertificateSigningRequestBuilder(certificate.subject)
    extensions = []
    for extension in certificate.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
        if isinstance(extension.value, x509.BasicConstraints):
            extensions.append(
                {
                    "id": extension.oid.dotted_string,
                    "critical": extension.critical,
                    "value": extension.value.public_bytes().hex(),
                }
            )
    request = builder.sign(root.signer.key, keys.signature_hash(root.signer.key))
    return _request(
        request.public_bytes(Encoding.PEM),
        hosts=None,
        subject={
            "CN": chains.subject_of(certificate).node_id,
            "names": [_names(certificate.subject)],
            "SerialNumber": "",
        },
        profile=PROFILE_CROSS_SIGN,
        extensions=extensions,
    )


def _names(name: x509.Name) -> dict[str, str]:
    found: dict[str, str] = {}
    for short, oid in _NAMES:
        for part in name.get_attributes_for_oid(oid):
            found.setdefault(short, str(part.value))
    return found


def _request(
    csr_pem: bytes,
    *,
    hosts: list[str] | None,
    subject: dict[str, Any],
    profile: str = "",
    extensions: list[dict[str, Any]] | None = None,
) -> bytes:
    # The empty fields are kept because Go's encoder writes them: external CAs that work with
    # SwarmKit managers have received exactly this form.
    body: dict[str, Any] = {
        "hosts": hosts,
        "certificate_request": csr_pem.decode("utf-8", "replace"),
        "subject": subject,
        "profile": profile,
        "crl_override": "",
        "label": "",
    }
    if extensions:
        body["extensions"] = extensions
    body |= {
        "NotBefore": "0001-01-01T00:00:00Z",
        "NotAfter": "0001-01-01T00:00:00Z",
        "ReturnPrecert": False,
        "metadata": None,
    }
    return json.dumps(body).encode()


def parse_response(status: int, body: bytes) -> bytes:
    """Return the certificate in an external CA's response, as PEM.

    Raises `ExternalCAUnavailable` where a retry may help, `ExternalCAError` where the CA has
    refused.
    """
    if status != 200:
        text = body[:256].decode("utf-8", "replace")
        raise ExternalCAUnavailable(f"unexpected status code in CSR response: {status} - {text}")
    try:
        response = json.loads(body)
    except (ValueError, RecursionError):
        raise ExternalCAUnavailable("unable to parse JSON response") from None
    if not isinstance(response, dict):
        raise ExternalCAUnavailable("unable to parse JSON response: not an object")
    result = response.get("result")
    if response.get("success") is not True or result is None:
        raise ExternalCAError(_rejection(response.get("errors")))
    if not isinstance(result, dict):
        raise ExternalCAError(f"invalid result type: {type(result).__name__}")
    certificate = result.get("certificate")
    if not isinstance(certificate, str):
        kind = type(certificate).__name__
        raise ExternalCAError(f"invalid result certificate field type: {kind}")
    return certificate.encode("utf-8", "replace")


def _rejection(errors: object) -> str:
    if not isinstance(errors, list) or not errors:
        return "certificate signing request failed"
    parts = [
        f"{{{entry.get('code', 0)} {entry.get('message', '')}}}"
        for entry in errors[:8]
        if isinstance(entry, dict)
    ]
    return f"response errors: [{' '.join(parts)}]"[:1024]
