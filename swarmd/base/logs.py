"""Set up logging: text or JSON lines on standard error, with secrets masked.

The mask is only a safety net: no code may pass a token or key to a logger.
"""

from __future__ import annotations

import errno
import json
import logging
import re
import sys
from datetime import UTC, datetime

from swarmd.base.ratelimit import LogThrottle

LEVELS = ("debug", "info", "warn", "error", "fatal")
_SECRET = re.compile(
    r"SWM(?:TKN|KEY)-[0-9]-[0-9A-Za-z+/-]+|-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END|$)",
    re.S,
)


# Characters that would start a new line or control a terminal. Texts of peers appear in messages.
_CONTROL = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028\u2029]")


def one_line(text: str) -> str:
    """Escape control characters, so that a peer's text cannot forge log lines."""
    if text.isprintable():
        return text
    return _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def mask(text: str) -> str:
    """Replace join tokens, unlock keys and private keys with a fixed mark."""
    return _SECRET.sub("[redacted]", text)


class BadRequests(LogThrottle):
    """Shortens aiohttp's tracebacks of invalid HTTP requests to one line, at most one a minute.

    Tracebacks of errors in swarmd pass unchanged.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        """Shorten the record if it is about an invalid HTTP request.

        Returns False if the record is to be dropped.
        """
        error = record.exc_info[1] if record.exc_info else None
        if error is None or not type(error).__module__.startswith("aiohttp."):
            return True
        reason = (str(error).splitlines() or [""])[0]
        record.msg = f"{record.getMessage()}: {type(error).__name__} {reason}"[:300]
        record.args, record.exc_info = (), None
        return super().filter(record)


class OutOfFiles(LogThrottle):
    """Shortens asyncio's tracebacks of connections it could not accept to one line per minute."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Shorten the record if it says that no more files can be opened.

        Returns False if the record is to be dropped.
        """
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, OSError) or error.errno not in (errno.EMFILE, errno.ENFILE):
            return True
        record.msg = "a connection waits: no more files can be opened (ulimit -n)"
        record.args, record.exc_info = (), None
        return super().filter(record)


class _Text(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        stamp = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        message = one_line(record.getMessage())
        line = f"{stamp} {record.levelname.lower():7} {record.name}: {message}"
        if record.exc_info:
            line += "\n" + self.formatException(record.exc_info)
        return mask(line)


class _Json(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        entry = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": mask(record.getMessage()),
        }
        if record.exc_info:
            entry["error"] = mask(self.formatException(record.exc_info))
        return json.dumps(entry)


def setup(level: str, style: str) -> None:
    """Send all logs to standard error. `level` is one of LEVELS, `style` "text" or "json"."""
    names = {"warn": "WARNING", "fatal": "CRITICAL"}
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Json() if style == "json" else _Text())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(names.get(level, level.upper()))
    logging.getLogger("aiohttp.server").filters[:] = [BadRequests()]
    logging.getLogger("asyncio").filters[:] = [OutOfFiles()]
    for noisy in ("asyncio", "aiohttp.access", "grpc"):
        logging.getLogger(noisy).setLevel(logging.WARNING)
