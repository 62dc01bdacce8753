"""Docker's contexts: named addresses of daemons, kept in the folder of docker's settings."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import Any

from swarmctl.errors import CliError
from swarmd.gocompat.strconv import quote

DEFAULT = "default"
"""The context that stands for -H, the environment, and the default socket."""


def settings_folder(env: Mapping[str, str]) -> str:
    """Return the folder of docker's settings: `$DOCKER_CONFIG`, else `~/.docker`."""
    return env.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")


def choose(option: str, has_host: bool, own_socket: str, env: Mapping[str, str]) -> str:
    """Return the name of the context to use.

    `option` is the value of --context. `has_host`: whether -H or the environment names a daemon.
    A swarmd on this machine, at `own_socket`, comes before docker's current context, because
    docker's installers choose one, too.
    """
    if option or has_host:
        return option or DEFAULT
    if named := env.get("DOCKER_CONTEXT"):
        return named
    if os.path.exists(own_socket):
        return DEFAULT
    return _current(settings_folder(env)) or DEFAULT


def _current(folder: str) -> str:
    """Return the context chosen by `docker context use`; "" if there is none."""
    try:
        with open(os.path.join(folder, "config.json"), "rb") as file:
            text = file.read()
    except OSError:
        return ""
    try:
        return str(json.loads(text).get("currentContext") or "")
    except (ValueError, AttributeError):
        return ""


def load(name: str, env: Mapping[str, str]) -> tuple[str, bool, str]:
    """Return a context's address, whether to verify the daemon, and the folder of its TLS files.

    The folder is "" if there are none. Raises CliError with docker's text.
    """
    from hashlib import sha256  # its import would delay every command

    own = sha256(name.encode()).hexdigest()
    root = os.path.join(settings_folder(env), "contexts")
    path = os.path.join(root, "meta", own, "meta.json")
    try:
        with open(path, "rb") as file:
            found: Any = json.load(file)
        meta = found["Endpoints"]["docker"]
        host, loose = str(meta.get("Host") or ""), bool(meta.get("SkipTLSVerify"))
    except FileNotFoundError:
        text = f"context {quote(name)}: context not found: open {path}: no such file or directory"
        raise _unusable(text) from None
    except OSError as error:
        text = f"context {quote(name)}: open {path}: {(error.strerror or '').lower()}"
        raise _unusable(text) from None
    except ValueError as error:
        raise _unusable(f"context {quote(name)}: parsing {path}: {error}") from None
    except (KeyError, TypeError, AttributeError):
        raise _unusable("cannot find docker endpoint in context") from None
    folder = os.path.join(root, "tls", own, "docker")
    return host, not loose, folder if os.path.isdir(folder) else ""


def _unusable(text: str) -> CliError:
    return CliError(f"Failed to initialize: unable to resolve docker endpoint: {text}")
