"""The web UI's own files, which contain no secrets: markup, style sheet and scripts."""

from __future__ import annotations

import gzip
import hashlib
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

FOLDER = Path(__file__).parent / "static"
INDEX = "index.html"
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
# Maximum number of files kept in memory. The web UI has fewer.
FILES_KEPT_MAX = 64


class StaticFile(NamedTuple):
    """A file's content, plain and compressed, and its ETag."""

    content_type: str
    tag: str
    plain: bytes
    packed: bytes


def find_file(path: str, folder: Path = FOLDER) -> StaticFile | None:
    """Return the file for a request's path, or None. Only files directly in `folder` are served."""
    name = path.removeprefix("/") or INDEX
    content_type = _TYPES.get(Path(name).suffix)
    if content_type is None or name not in {path.name for path in folder.iterdir()}:
        return None
    file = folder / name
    return _read(file, file.stat().st_mtime_ns, content_type)


@lru_cache(FILES_KEPT_MAX)
def _read(file: Path, changed: int, content_type: str) -> StaticFile:
    """Read and compress a file.

    The result is cached until `changed`, the file's time of change, differs.
    """
    plain = file.read_bytes()
    tag = f'"{hashlib.sha256(plain).hexdigest()[:32]}"'
    return StaticFile(content_type, tag, plain, gzip.compress(plain, mtime=0))
