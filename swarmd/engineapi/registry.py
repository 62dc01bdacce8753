"""Asks image registries for the digest and the platforms behind a tag.

Used only when no container engine can be asked. It speaks the part of the registry protocol that
this needs: manifests, image configs, and tokens for pulling.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
import subprocess
import sys
from base64 import b64encode, urlsafe_b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import aiohttp

from swarmd.base.images import HUB, ImageReference
from swarmd.engineapi.errors import HTTPError, unavailable
from swarmd.transport.connections.tls import system_trust_context
from swarmd.transport.http.origin import is_loopback

Json = dict[str, Any]

# Maximum bytes of a manifest or image config. A larger response is an error.
RESPONSE_BYTES_MAX = 1 << 20
REDIRECTS_MAX = 3
_HUB_HOST = "registry-1.docker.io"
_LISTS = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
)
_MANIFESTS = (
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_PLATFORM = ("architecture", "os", "os.version", "os.features", "variant")
_PARAMETER = re.compile(r'([a-zA-Z]+)="([^"]*)"')
_DIGEST = re.compile(r"sha(256|384|512):[0-9a-f]+")


def credentials(header: str) -> dict[str, str]:
    """Return the credentials in an X-Registry-Auth header. An invalid header counts as empty.

    The header is a JSON object in URL-safe base64. The result has its string fields with
    lower-case keys, such as `username` and `password`.
    """
    try:
        found = json.loads(urlsafe_b64decode(header + "=" * (-len(header) % 4)))
    except (ValueError, RecursionError):
        return {}
    if not isinstance(found, dict):
        return {}
    return {key.lower(): value for key, value in found.items() if isinstance(value, str)}


def has_login(header: str) -> bool:
    """Whether an X-Registry-Auth header has a password or a token."""
    found = credentials(header)
    return any(found.get(key) for key in ("password", "auth", "identitytoken", "registrytoken"))


async def describe_in_subprocess(image: ImageReference, auth: Mapping[str, str]) -> Json:
    """Run `describe` in a process of its own, and return its result.

    A registry can keep its client busy with useless responses. A manager that is busy for seconds
    loses its leadership. Raises `HTTPError` as `describe` does, and with 503 if the process gives
    no result.
    """
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", __name__),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    )
    try:
        response, _ = await process.communicate(json.dumps([image, dict(auth)]).encode())
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    try:
        status, found = json.loads(response)
    except ValueError:
        raise unavailable(f"registry {image.domain} cannot be used") from None
    if status != 200:
        raise HTTPError(status, found)
    return dict(found)


async def describe(image: ImageReference, auth: Mapping[str, str]) -> Json:
    """Return an image's descriptor and platforms, as engines answer `GET /distribution/NAME/json`.

    Raises an `HTTPError` if the registry refuses or cannot be reached. Sets no time limit.
    """
    host = _HUB_HOST if image.domain == HUB else image.domain
    limit = aiohttp.ClientTimeout(total=None)
    agent = {"User-Agent": "swarmd"}
    connector = aiohttp.TCPConnector(ssl=system_trust_context())
    try:
        async with aiohttp.ClientSession(connector=connector, timeout=limit, headers=agent) as http:
            return await _Repository(http, host, image.path, auth).describe(image.tagged())
    except (aiohttp.ClientError, OSError, ValueError, RecursionError) as error:
        # The error's text is not used: it may contain addresses with tokens.
        text = f"registry {image.domain} cannot be used: {type(error).__name__}"
        raise unavailable(text) from error


class _Repository:
    """The images of one name in a registry, and the authorization to read them."""

    def __init__(
        self, http: aiohttp.ClientSession, host: str, path: str, auth: Mapping[str, str]
    ) -> None:
        self._http = http
        self._plain = is_loopback(urlsplit(f"//{host}").hostname or "")
        self._base = f"{'http' if self._plain else 'https'}://{host}/v2/{path}"
        self._scope = f"repository:{path}:pull"
        self._auth = auth
        token = auth.get("registrytoken")
        self._authorization = f"Bearer {token}" if token else ""

    async def describe(self, image: ImageReference) -> Json:
        """Return the descriptor and the platforms of an image."""
        kind, data = await self._get(f"/manifests/{image.digest or image.tag}", image.digest)
        manifest = _object(data)
        digest = image.digest or "sha256:" + hashlib.sha256(data).hexdigest()
        named = manifest.get("mediaType")
        kind = named if isinstance(named, str) else kind
        descriptor = {"mediaType": kind, "digest": digest, "size": len(data)}
        return {"Descriptor": descriptor, "Platforms": await self._platforms(manifest)}

    async def _platforms(self, manifest: Json) -> list[Json]:
        """Return the platforms in a list of manifests, or else the one in the image's config."""
        entries, config = manifest.get("manifests"), manifest.get("config")
        found: list[Any] = []
        if isinstance(entries, list):
            found = [entry.get("platform") for entry in entries if isinstance(entry, dict)]
        elif isinstance(config, dict):
            digest = str(config.get("digest"))
            with suppress(HTTPError):  # the image's digest is useful without its platform, too
                found = [_object((await self._get(f"/blobs/{digest}", digest))[1])]
        parts = [manifest for manifest in found if isinstance(manifest, dict)]
        return [{key: part[key] for key in _PLATFORM if part.get(key)} for part in parts]

    async def _get(self, path: str, digest: str) -> tuple[str, bytes]:
        """Return type and body of a manifest or blob. With a `digest`, the body must match it."""
        if digest and not _DIGEST.fullmatch(digest):
            raise ValueError("invalid digest")
        status, kind, data = await self._try(path)
        if status == 401:
            raise HTTPError(401, "unauthorized: authentication required")
        if status != 200:
            text = "manifest unknown" if status == 404 else f"the registry answered {status}"
            raise HTTPError(404 if status == 404 else 502, text)
        if digest:
            algorithm, _, wanted = digest.partition(":")
            if hashlib.new(algorithm, data).hexdigest() != wanted:
                raise ValueError("the content does not match its digest")
        return kind, data

    async def _try(self, path: str) -> tuple[int, str, bytes]:
        """Send a GET request. Returns status, content type and body.

        If the registry asks for an authorization, the request is repeated with one.
        """
        for attempt in (1, 2):
            headers = {"Accept": ", ".join((*_LISTS, *_MANIFESTS))}
            if self._authorization:
                headers["Authorization"] = self._authorization
            url = self._base + path
            async with self._http.get(
                url, headers=headers, proxy=_proxy(url), max_redirects=REDIRECTS_MAX
            ) as response:
                self._check(str(response.url))
                challenges = response.headers.getall("WWW-Authenticate", [])
                # The target of a redirect may not name an authentication realm, which would receive
                # the credentials.
                is_own = response.url.origin() == (*response.history, response)[0].url.origin()
                if response.status != 401 or attempt == 2 or not challenges or not is_own:
                    return response.status, response.content_type, await _body(response)
            self._authorization = await self._authorize(challenges)
        raise AssertionError  # the second attempt returns

    async def _authorize(self, challenges: list[str]) -> str:
        """Return the Authorization header that the registry asks for."""
        user, password = self._auth.get("username", ""), self._auth.get("password", "")
        basic = "Basic " + b64encode(f"{user}:{password}".encode()).decode() if user else ""
        asked = next(
            (challenge for challenge in challenges if challenge.lower().startswith("bearer ")), None
        )
        if asked is None:
            return basic
        wanted = {key.lower(): value for key, value in _PARAMETER.findall(asked)}
        realm = wanted.get("realm", "")
        self._check(realm)
        query = {"service": wanted.get("service", ""), "scope": wanted.get("scope") or self._scope}
        identity = self._auth.get("identitytoken")
        if identity:
            form = {"grant_type": "refresh_token", "refresh_token": identity, "client_id": "swarmd"}
            request = self._http.post(
                realm, data={**query, **form}, proxy=_proxy(realm), allow_redirects=False
            )
        else:
            headers = {"Authorization": basic} if basic else {}
            request = self._http.get(
                realm, params=query, headers=headers, proxy=_proxy(realm), allow_redirects=False
            )
        async with request as response:
            found = _object(await _body(response)) if response.status == 200 else {}
        token = found.get("token") or found.get("access_token")
        return f"Bearer {token}" if token else ""

    def _check(self, url: str) -> None:
        """Refuse addresses without TLS, unless the registry is on this machine."""
        if not self._plain and urlsplit(url).scheme != "https":
            raise ValueError("an address without TLS")


async def _body(response: aiohttp.ClientResponse) -> bytes:
    data = bytearray()
    async for piece in response.content.iter_any():
        data += piece
        if len(data) > RESPONSE_BYTES_MAX:
            raise ValueError("the response is too large")
    return bytes(data)


def _object(data: bytes) -> Json:
    found = json.loads(data)
    if not isinstance(found, dict):
        raise ValueError("not a JSON object")
    return found


def _proxy(url: str) -> str | None:
    """Return the proxy for an address, from HTTPS_PROXY, HTTP_PROXY and NO_PROXY, or None."""
    parts, proxies = urlsplit(url), getproxies()
    if is_loopback(parts.hostname or "") or proxy_bypass(parts.netloc):
        return None
    return proxies.get(parts.scheme)


def main() -> None:
    """Run `describe` in the process that `describe_in_subprocess` has started.

    Reads its arguments from standard input and writes the result to standard output, as JSON.
    """
    image, auth = json.load(sys.stdin)
    try:
        response: tuple[int, Any] = (200, asyncio.run(describe(ImageReference(*image), auth)))
    except HTTPError as error:
        response = (error.status, error.message)
    json.dump(response, sys.stdout)


if __name__ == "__main__":
    main()
