"""Image references, `[registry/]path[:tag][@digest]`: their grammar, parts and short form.

It imports nothing of swarmd, so that `swarmctl` may use it too.
"""

from __future__ import annotations

import re
from typing import NamedTuple

HUB = "docker.io"
_OFFICIAL = "library/"
_PART = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_LABEL = r"(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])"
_DOMAIN = re.compile(rf"(?:{_LABEL}(?:\.{_LABEL})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?", re.ASCII)
_REST = re.compile(
    rf"(?P<path>{_PART}(?:/{_PART})*)(?::(?P<tag>\w[\w.-]{{0,127}}))?"
    r"(?:@(?P<digest>(?P<algorithm>[a-z0-9]+):(?P<hex>[0-9a-f]+)))?",
    re.ASCII,
)
_BARE_ID = re.compile(r"[0-9a-f]{64}")
_ID = re.compile(r"sha256:[0-9a-f]{64}")
_DIGEST_LENGTHS = {"sha256": 64, "sha384": 96, "sha512": 128}
_DENIED = re.compile(
    r"no basic auth credentials|unauthorized|authentication required|access denied|denied:", re.I
)
# Maximum characters of a path, and of a whole reference. Longer ones are not valid.
PATH_LENGTH_MAX = 255
REFERENCE_LENGTH_MAX = 4096


class ImageReference(NamedTuple):
    """The parts of an image reference, such as `registry/path:tag@digest`.

    Tag and digest may be missing.
    """

    domain: str
    path: str
    tag: str = ""
    digest: str = ""

    @property
    def name(self) -> str:
        """The name as people write it: without the default registry and its `library/`."""
        first, slash, _ = self.path.partition("/")
        # Without `docker.io/`, the path `evil.example/x` would name another registry.
        if self.domain != HUB or (slash and is_host(first)):
            return self.full_name
        short = self.path.removeprefix(_OFFICIAL)
        return self.path if "/" in short else short

    @property
    def full_name(self) -> str:
        """The name with its registry, such as `docker.io/library/nginx`."""
        return f"{self.domain}/{self.path}"

    @property
    def suffix(self) -> str:
        """What follows the name: `[:tag][@digest]`."""
        return (f":{self.tag}" if self.tag else "") + (f"@{self.digest}" if self.digest else "")

    def tagged(self) -> ImageReference:
        """Return the reference with the tag `latest` if it has neither tag nor digest."""
        return self if self.tag or self.digest else self._replace(tag="latest")

    def __str__(self) -> str:
        return self.name + self.suffix


def parse(text: str) -> ImageReference | None:
    """Return the parts of a reference, or None if the text is not a valid one.

    The part before the first slash is a registry if it looks like a host name, or if it contains
    upper case, which paths may not.
    """
    if len(text) > REFERENCE_LENGTH_MAX or _BARE_ID.fullmatch(text):
        return None
    domain, slash, rest = text.partition("/")
    if not slash or not (is_host(domain) or domain != domain.lower()):
        domain, rest = HUB, text
    domain = HUB if domain == f"index.{HUB}" else domain
    found = _REST.fullmatch(rest)
    if found is None or not _DOMAIN.fullmatch(domain):
        return None
    path = found["path"]
    if domain == HUB and "/" not in path:
        path = _OFFICIAL + path
    digest = found["digest"] or ""
    if digest and _DIGEST_LENGTHS.get(found["algorithm"]) != len(found["hex"]):
        return None
    if len(path) > PATH_LENGTH_MAX:
        return None
    return ImageReference(domain, path, found["tag"] or "", digest)


def is_host(domain: str) -> bool:
    """Whether `domain`, the first part of an image reference, is a host name rather than a path."""
    return "." in domain or ":" in domain or domain == "localhost"


def registry_of(text: str) -> str | None:
    """Return the registry to which nodes send an image's login, or None if `text` is invalid.

    `text` is an image reference, such as "registry.example:5000/web:1". The result is
    "HOST[:PORT]", or "docker.io/HOST" if a Docker Hub path begins with a host name.
    """
    reference = parse(text)
    if reference is None:
        return None
    # Docker Engine shortens `docker.io/evil.example/x`, and then pulls from evil.example.
    first = reference.path.partition("/")[0]
    is_ambiguous = reference.domain == HUB and is_host(first)
    return f"{reference.domain}/{first}" if is_ambiguous else reference.domain


def asks_for_login(error: str) -> bool:
    """Whether the error of a pull or look-up says that the registry has denied access."""
    return bool(_DENIED.search(error))


def pullable(text: str) -> ImageReference | None:
    """Return the reference to pull, with a tag or digest, or None for an image id."""
    image = None if _ID.fullmatch(text) else parse(text)
    return None if image is None else image.tagged()
