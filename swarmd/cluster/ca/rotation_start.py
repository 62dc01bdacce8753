"""What a new CA configuration does to the cluster's root: keep, change the key, abort or rotate.

Contains all decisions of `docker swarm ca` and `docker swarm update` about roots, with the SwarmKit
rules and texts. `ExternalCAs` talks to external CAs; all other code here is synchronous.

See docs/reference/protocol.md#root-rotation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.base.errors import Internal, InvalidArgument
from swarmd.cluster.ca import chains, external, pem, root
from swarmd.cluster.ca.certificates import RootCA, new_key_and_csr, sign
from swarmd.cluster.ca.errors import CAError
from swarmd.cluster.ca.randomness import RandomSource
from swarmd.cluster.model.names import MANAGER_ROLE

NEW_ROOT_LIFE_MIN = 365 * 24 * 3600.0


class ExternalCAs(Protocol):
    """Sends requests to external CAs."""

    async def is_reachable(self, url: str, roots_pem: bytes) -> bool:
        """True when a TLS connection to `url` works, verified with the roots `roots_pem`."""
        ...

    async def sign(self, urls: Sequence[str], request: bytes, roots_pem: bytes) -> bytes:
        """Send a signing request to the first URL that responds. Returns PEM. Raises `CAError`."""
        ...


class NoExternalCAs:
    """Stands for external CAs where there is no network: none is reachable."""

    async def is_reachable(self, url: str, roots_pem: bytes) -> bool:
        """Always False."""
        return False

    async def sign(self, urls: Sequence[str], request: bytes, roots_pem: bytes) -> bytes:
        """Raise `CAError`, because there is no external CA."""
        raise CAError("no external CA URLs")


class _CARequest(Confidential, frozen=True):
    """The CA configuration that an operator asks for, and the current root. PEM is normalised."""

    current: api.RootCA
    current_cert: bytes
    cert: bytes
    key: bytes
    force_rotate: int
    external: Sequence[api.ExternalCA]
    now: float

    @property
    def rotation(self) -> api.RootRotation | None:
        return self.current.root_rotation if self.current.HasField("root_rotation") else None


async def start_root_rotation(
    cluster: api.Cluster,
    spec: api.ClusterSpec,
    now: float,
    entropy: RandomSource,
    externals: ExternalCAs | None = None,
) -> api.RootCA:
    """Return the root CA object that `cluster` should get together with the new `spec`.

    It is always a new message; it equals the current one when there is nothing to do. The caller
    must check the cluster's settings again in its transaction, since external CAs take time to
    respond. Without `externals`, no external CA can be reached. Raises `InvalidArgument`,
    `Internal` or `CAError` with SwarmKit's texts.
    """
    config = spec.ca_config
    if _nothing_requested(cluster.root_ca, config):
        return _copy(cluster.root_ca)
    current_cert = pem.normalize(cluster.root_ca.ca_cert)
    request = _CARequest(
        current=cluster.root_ca,
        current_cert=current_cert,
        cert=pem.normalize(config.signing_ca_cert),
        key=config.signing_ca_key,
        force_rotate=config.force_rotate,
        external=list(config.external_cas),
        now=now,
    )
    asker = _ExternalCAClient(externals or NoExternalCAs(), request)
    if request.key and not request.cert:
        raise InvalidArgument(
            "if a signing CA key is provided, the signing CA cert must also be provided"
        )
    old_urls: list[str] = []
    if not cluster.root_ca.ca_key:
        if request.key and request.cert == current_cert:
            root.load_root(request.cert, now, signing_cert=request.cert, signing_key=request.key)
            return _with_key(request)
        old_urls = await asker.reachable_urls(current_cert, "current")
    if not request.cert:
        return await _without_cert(request, asker, old_urls, entropy)
    return await _with_cert(request, asker, old_urls, entropy)


def _nothing_requested(current: api.RootCA, config: api.CAConfig) -> bool:
    """Whether `config` leaves the root as it is, and ends no rotation that is running.

    True for most changes of a cluster.
    """
    return (
        bool(current.ca_key)
        and not current.HasField("root_rotation")
        and not config.signing_ca_cert
        and not config.signing_ca_key
        and config.force_rotate == current.last_forced_rotation
    )


async def _without_cert(
    request: _CARequest, asker: _ExternalCAClient, old_urls: list[str], entropy: RandomSource
) -> api.RootCA:
    if request.current.last_forced_rotation != request.force_rotate:
        return await _rotate(request, asker, root.new_root(request.now, entropy), old_urls)
    rotation = request.rotation
    if rotation is not None and not rotation.ca_key:
        await asker.reachable_urls(pem.normalize(rotation.ca_cert), "next")
    return _copy(request.current)


async def _with_cert(
    request: _CARequest, asker: _ExternalCAClient, old_urls: list[str], entropy: RandomSource
) -> api.RootCA:
    new = _desired(request)
    if request.key:
        _check_issues_certificates(new, request.now, entropy)
    else:
        await asker.reachable_urls(request.cert, "desired")
    if request.cert == request.current_cert:
        return _with_key(request)
    # Go 1.19 and later refuse chains with two certificates of one key, so such a rotation
    # could never finish.
    if request.key and chains.spki(new.certificates()[0]) in _keys_of(request.current_cert):
        raise InvalidArgument("Cannot update to a cert with an identical key")
    rotation = request.rotation
    if rotation is not None and pem.normalize(rotation.ca_cert) == request.cert:
        copied = _copy(request.current)
        copied.root_rotation.ca_key = request.key
        copied.last_forced_rotation = request.force_rotate
        return copied
    return await _rotate(request, asker, new, old_urls)


def _desired(request: _CARequest) -> RootCA:
    try:
        new = root.load_root(
            request.cert,
            request.now,
            signing_cert=request.cert if request.key else b"",
            signing_key=request.key,
        )
    except CAError as error:
        raise InvalidArgument(error.message) from error
    parsed = new.certificates()
    if len({chains.to_pem(certificate) for certificate in parsed}) != 1:
        raise InvalidArgument("the desired CA certificate cannot contain multiple certificates")
    if len(parsed) != 1:
        raise InvalidArgument("could not parse the desired CA certificate")
    if chains.validity(parsed[0])[1] < request.now + NEW_ROOT_LIFE_MIN:
        raise InvalidArgument("CA certificate expires too soon")
    return new


def _check_issues_certificates(new: RootCA, now: float, entropy: RandomSource) -> None:
    """Refuse a root whose certificates no node would accept, since its rotation would never end."""
    _, csr = new_key_and_csr()
    subject = chains.Subject("node", "swarm", (MANAGER_ROLE,))
    try:
        chains.verify(sign(new, csr, subject, now=now, entropy=entropy), new.pem, now)
    except CAError as error:
        raise InvalidArgument(
            f"the desired CA certificate cannot issue node certificates: {error}"
        ) from error


def _keys_of(bundle: bytes) -> list[bytes]:
    return [chains.spki(certificate) for certificate in chains.parse(bundle)]


async def _rotate(
    request: _CARequest, asker: _ExternalCAClient, new: RootCA, old_urls: list[str]
) -> api.RootCA:
    """Return the root CA object with a new rotation, which replaces a running one.

    The current root signs the certificate of the `new` one, also if another rotation is running. If
    its key is not here, the external CA at `old_urls` signs.
    """
    if request.current.ca_key:
        crossed = _cross_sign_here(request, new)
    elif new.signer is None:
        raise InvalidArgument(
            "rotating from one external CA to a different external CA is not supported"
        )
    else:
        crossed = await asker.cross_sign(new, old_urls)
    copied = _copy(request.current)
    copied.root_rotation.CopyFrom(
        api.RootRotation(
            ca_cert=new.pem,
            ca_key=new.signer.key_pem if new.signer else b"",
            cross_signed_ca_cert=crossed,
        )
    )
    copied.last_forced_rotation = request.force_rotate
    return copied


def _cross_sign_here(request: _CARequest, new: RootCA) -> bytes:
    old_cert, old_key = request.current.ca_cert, request.current.ca_key
    try:
        old = root.load_root(old_cert, request.now, signing_cert=old_cert, signing_key=old_key)
        crossed = pem.normalize(root.cross_sign(old, new.pem))
        return _checked(crossed, request, new)
    except CAError as error:
        raise _failed() from error


def _checked(crossed: bytes, request: _CARequest, new: RootCA) -> bytes:
    """Return the cross-signed certificate if the old root trusts it and it is for the new root.

    Otherwise raises `CAError`. Without this check, an external CA that defines the profile "CA"
    differently would break every renewal.
    """
    path = chains.verify(crossed, request.current.ca_cert, request.now)
    wanted = chains.issuer_of(new.certificates()[0])
    if chains.issuer_of(path.leaf) != wanted or not chains.is_ca(path.leaf):
        raise CAError("the cross-signed certificate does not stand for the new root")
    return crossed


def _failed() -> Internal:
    return Internal("unable to generate a cross-signed certificate for root rotation")


def _with_key(request: _CARequest) -> api.RootCA:
    """Return the current root with the wanted signing key and without a rotation."""
    copied = _copy(request.current)
    copied.ca_key = request.key
    copied.ClearField("root_rotation")
    copied.last_forced_rotation = request.force_rotate
    return copied


def _copy(current: api.RootCA) -> api.RootCA:
    copied = api.RootCA()
    copied.CopyFrom(current)
    return copied


class _ExternalCAClient:
    """Sends requests to the external CAs that an operator has configured."""

    def __init__(self, externals: ExternalCAs, request: _CARequest) -> None:
        self._externals = externals
        self._request = request

    async def reachable_urls(self, cert: bytes, what: str) -> list[str]:
        """Return the URLs of all external CAs for the root `cert`, if at least one can be reached.

        Otherwise raises `InvalidArgument`; `what` is what the error text calls the root.
        """
        urls = external.urls_for(cert, self._request.current_cert, self._request.external)
        for url in urls:
            if await self._externals.is_reachable(url, cert):
                return urls
        raise InvalidArgument(
            "there must be at least one valid, reachable external CA corresponding to "
            f"the {what} CA certificate"
        )

    async def cross_sign(self, new: RootCA, urls: list[str]) -> bytes:
        """Ask the external CA of the current root to sign the new root. Returns the certificate.

        Raises `InvalidArgument` without `urls`, and `Internal` if the CA fails.
        """
        if not urls:
            raise InvalidArgument(
                "must provide an external CA for the current external root CA to generate a "
                "cross-signed certificate"
            )
        request = external.cross_sign_request(new)
        try:
            response = await self._externals.sign(urls, request, self._request.current.ca_cert)
            return _checked(pem.normalize(response), self._request, new)
        except CAError as error:
            raise _failed() from error
