"""What a new CA configuration does to the cluster's root: keep, change the key, abort or rotate.

Contains all decisions of `docker swarm ca` and `docker swarm update` about roots, with the stock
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
from swarmd.cluster.ca.certificates import RootCA
from swarmd.cluster.ca.errors import CAError
from swarmd.cluster.ca.randomness import RandomSource

NEW_ROOT_LIFE_MIN = 365 * 24 * 3600.0


class ExternalCAs(Protocol):
    """Sends requests to external CAs."""

    async def is_reachable(self, url: str, roots_pem: bytes) -> bool:
        """True when a TLS connection to `url` works, verified with the roots `roots_pem`."""
        ...

    async def sign(self, urls: Sequence[str], request: bytes, roots_pem: bytes) -> bytes:
        """Send a signing request to the first URL that answers. Returns PEM. Raises `CAError`."""
        ...


class NoExternalCAs:
    """Stands for external CAs where there is no network: none is reachable."""

    async def is_reachable(self, url: str, roots_pem: bytes) -> bool:
        """Always False."""
        return False

    async def sign(self, urls: Sequence[str], request: bytes, roots_pem: bytes) -> bytes:
        """Raise `CAError`, because there is no external CA."""
        raise CAError("no external CA URLs")


class _Wish(Confidential, frozen=True):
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
    must check the cluster's version again in its transaction, since external CAs take time to
    answer. Without `externals`, no external CA can be reached. Raises `InvalidArgument`, `Internal`
    or `CAError` with the stock texts.
    """
    config = spec.ca_config
    if _nothing_wished(cluster.root_ca, config):
        return _copy(cluster.root_ca)
    current_cert = pem.normalize(cluster.root_ca.ca_cert)
    wish = _Wish(
        current=cluster.root_ca,
        current_cert=current_cert,
        cert=pem.normalize(config.signing_ca_cert),
        key=config.signing_ca_key,
        force_rotate=config.force_rotate,
        external=list(config.external_cas),
        now=now,
    )
    asker = _Asker(externals or NoExternalCAs(), wish)
    if wish.key and not wish.cert:
        raise InvalidArgument(
            "if a signing CA key is provided, the signing CA cert must also be provided"
        )
    old_urls: list[str] = []
    if not cluster.root_ca.ca_key:
        if wish.key and wish.cert == current_cert:
            root.load_root(wish.cert, now, signing_cert=wish.cert, signing_key=wish.key)
            return _with_key(wish)
        old_urls = await asker.reachable_urls(current_cert, "current")
    if not wish.cert:
        return await _without_cert(wish, asker, old_urls, entropy)
    return await _with_cert(wish, asker, old_urls)


def _nothing_wished(current: api.RootCA, config: api.CAConfig) -> bool:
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
    wish: _Wish, asker: _Asker, old_urls: list[str], entropy: RandomSource
) -> api.RootCA:
    if wish.current.last_forced_rotation != wish.force_rotate:
        return await _rotate(wish, asker, root.new_root(wish.now, entropy), old_urls)
    rotation = wish.rotation
    if rotation is not None and not rotation.ca_key:
        await asker.reachable_urls(pem.normalize(rotation.ca_cert), "next")
    return _copy(wish.current)


async def _with_cert(wish: _Wish, asker: _Asker, old_urls: list[str]) -> api.RootCA:
    new = _desired(wish)
    if not wish.key:
        await asker.reachable_urls(wish.cert, "desired")
    if wish.cert == wish.current_cert:
        return _with_key(wish)
    # Go 1.19 and later refuse chains with two certificates of one key, so such a rotation
    # could never finish.
    if wish.key and chains.spki(new.certificates()[0]) in _keys_of(wish.current_cert):
        raise InvalidArgument("Cannot update to a cert with an identical key")
    rotation = wish.rotation
    if rotation is not None and pem.normalize(rotation.ca_cert) == wish.cert:
        copied = _copy(wish.current)
        copied.root_rotation.ca_key = wish.key
        copied.last_forced_rotation = wish.force_rotate
        return copied
    return await _rotate(wish, asker, new, old_urls)


def _desired(wish: _Wish) -> RootCA:
    try:
        new = root.load_root(
            wish.cert,
            wish.now,
            signing_cert=wish.cert if wish.key else b"",
            signing_key=wish.key,
        )
    except CAError as error:
        raise InvalidArgument(error.message) from error
    parsed = new.certificates()
    if len({chains.to_pem(certificate) for certificate in parsed}) != 1:
        raise InvalidArgument("the desired CA certificate cannot contain multiple certificates")
    if len(parsed) != 1:
        raise InvalidArgument("could not parse the desired CA certificate")
    if chains.validity(parsed[0])[1] < wish.now + NEW_ROOT_LIFE_MIN:
        raise InvalidArgument("CA certificate expires too soon")
    return new


def _keys_of(bundle: bytes) -> list[bytes]:
    return [chains.spki(certificate) for certificate in chains.parse(bundle)]


async def _rotate(wish: _Wish, asker: _Asker, new: RootCA, old_urls: list[str]) -> api.RootCA:
    """Return the root CA object with a new rotation, which replaces a running one.

    The current root signs the certificate of the `new` one, also if another rotation is running. If
    its key is not here, the external CA at `old_urls` signs.
    """
    if wish.current.ca_key:
        crossed = _cross_sign_here(wish, new)
    elif new.signer is None:
        raise InvalidArgument(
            "rotating from one external CA to a different external CA is not supported"
        )
    else:
        crossed = await asker.cross_sign(new, old_urls)
    copied = _copy(wish.current)
    copied.root_rotation.CopyFrom(
        api.RootRotation(
            ca_cert=new.pem,
            ca_key=new.signer.key_pem if new.signer else b"",
            cross_signed_ca_cert=crossed,
        )
    )
    copied.last_forced_rotation = wish.force_rotate
    return copied


def _cross_sign_here(wish: _Wish, new: RootCA) -> bytes:
    old_cert, old_key = wish.current.ca_cert, wish.current.ca_key
    try:
        old = root.load_root(old_cert, wish.now, signing_cert=old_cert, signing_key=old_key)
        crossed = pem.normalize(root.cross_sign(old, new.pem))
        return _checked(crossed, wish, new)
    except CAError as error:
        raise _failed() from error


def _checked(crossed: bytes, wish: _Wish, new: RootCA) -> bytes:
    """Return the cross-signed certificate if the old root trusts it and it is for the new root.

    Otherwise raises `CAError`. Without this check, an external CA that defines the profile "CA"
    differently would break every renewal.
    """
    path = chains.verify(crossed, wish.current.ca_cert, wish.now)
    wanted = chains.issuer_of(new.certificates()[0])
    if chains.issuer_of(path.leaf) != wanted or not chains.is_ca(path.leaf):
        raise CAError("the cross-signed certificate does not stand for the new root")
    return crossed


def _failed() -> Internal:
    return Internal("unable to generate a cross-signed certificate for root rotation")


def _with_key(wish: _Wish) -> api.RootCA:
    """Return the current root with the wanted signing key and without a rotation."""
    copied = _copy(wish.current)
    copied.ca_key = wish.key
    copied.ClearField("root_rotation")
    copied.last_forced_rotation = wish.force_rotate
    return copied


def _copy(current: api.RootCA) -> api.RootCA:
    copied = api.RootCA()
    copied.CopyFrom(current)
    return copied


class _Asker:
    """Sends requests to the external CAs that an operator has configured."""

    def __init__(self, externals: ExternalCAs, wish: _Wish) -> None:
        self._externals = externals
        self._wish = wish

    async def reachable_urls(self, cert: bytes, what: str) -> list[str]:
        """Return the URLs of all external CAs for the root `cert`, if at least one can be reached.

        Otherwise raises `InvalidArgument`; `what` is what the error text calls the root.
        """
        urls = external.urls_for(cert, self._wish.current_cert, self._wish.external)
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
            answer = await self._externals.sign(urls, request, self._wish.current.ca_cert)
            return _checked(pem.normalize(answer), self._wish, new)
        except CAError as error:
            raise _failed() from error
