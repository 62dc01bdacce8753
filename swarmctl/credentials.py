"""Credentials for registries, from docker's config file and its helper programs.

They are sent to the daemon in a header. Error texts contain neither them nor a helper's output.
"""

from __future__ import annotations

import json
import os
import subprocess
from base64 import b64decode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Mapping
from typing import Any

from swarmctl.contexts import settings_folder
from swarmctl.errors import CliError
from swarmd.base import images

_HUB_KEY = "https://index.docker.io/v1/"
_TOKEN_USER = "<token>"  # the user name from a helper when the secret is an identity token
HELPER_TIMEOUT_SECONDS = 60.0  # long, because a helper may prompt its user


def for_image(image: str) -> str:
    """Return the value of the X-Registry-Auth header for an image's registry.

    Without credentials for that registry, it is an empty JSON object in base64. Raises CliError if
    the reference or docker's config file is invalid, or a helper fails.
    """
    parsed = images.parse(image)
    if parsed is None:
        raise CliError("invalid reference format")
    registry = _HUB_KEY if parsed.domain == images.HUB else parsed.domain
    found = find(_config(os.environ), registry)
    text = json.dumps({key: value for key, value in found.items() if value}, separators=(",", ":"))
    return urlsafe_b64encode(text.encode()).decode()


def has_login(header: str) -> bool:
    """Whether a result of `for_image` has a password or a token."""
    known = json.loads(urlsafe_b64decode(header)) if header else {}
    return not known.keys().isdisjoint({"password", "identitytoken", "registrytoken"})


def no_login_warning(references: Iterable[str]) -> str:
    """Return the warning for --with-registry-auth without a login for these images."""
    registries = ", ".join(sorted({images.registry_of(image) or image for image in references}))
    return (
        f"warning: --with-registry-auth has no login to send for {registries}: "
        "run `docker login` first"
    )


def _config(env: Mapping[str, str]) -> dict[str, Any]:
    path = os.path.join(settings_folder(env), "config.json")
    try:
        with open(path, "rb") as file:
            config = json.load(file)
    except FileNotFoundError:
        return {}
    except (OSError, ValueError):
        raise CliError(f"cannot read the registries' credentials in {path}") from None
    return config if isinstance(config, dict) else {}


def find(config: Mapping[str, Any], registry: str) -> dict[str, str]:
    """Return the credentials of one registry. They come from a helper if the config names one.

    `config` is the content of docker's config.json. The result has the keys of the API's
    AuthConfig: `username`, `password`, `serveraddress`, ... Raises CliError if the entry is invalid
    or the helper fails.
    """
    helper = (config.get("credHelpers") or {}).get(registry) or config.get("credsStore")
    if helper:
        return _run_helper(str(helper), registry)
    entries = config.get("auths") or {}
    name = next((key for key in (registry, *entries) if _same(key, registry, entries)), "")
    entry = entries.get(name) or {}
    user, password = _decoded(str(entry.get("auth") or ""), registry)
    return {
        "username": user or entry.get("username", ""),
        "password": password or entry.get("password", ""),
        "email": entry.get("email", ""),
        "serveraddress": registry if entry else "",
        "identitytoken": entry.get("identitytoken", ""),
        "registrytoken": entry.get("registrytoken", ""),
    }


def _same(key: str, registry: str, entries: Mapping[str, Any]) -> bool:
    """Whether `key`, from docker's config file, stands for `registry`.

    Old files have keys like `https://registry.example/v1/`.
    """
    host = key.removeprefix("https://").removeprefix("http://").partition("/")[0]
    return key in entries and registry in (key, host)


def _decoded(auth: str, registry: str) -> tuple[str, str]:
    if not auth:
        return "", ""
    try:
        user, colon, password = b64decode(auth, validate=True).decode().partition(":")
    except ValueError:
        colon = ""
    if not colon:
        raise CliError(f"the credentials of {registry} in docker's config file are invalid")
    return user, password.strip("\0")


def _run_helper(helper: str, registry: str) -> dict[str, str]:
    program = f"docker-credential-{helper}"
    try:
        ran = subprocess.run(
            [program, "get"],
            input=registry.encode(),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            timeout=HELPER_TIMEOUT_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        raise CliError(f"error getting credentials: {program} cannot be run") from None
    if ran.returncode and b"credentials not found" in ran.stdout:
        return {}
    try:
        response = {} if ran.returncode else json.loads(ran.stdout)
        user, secret = str(response["Username"]), str(response["Secret"])
    except (ValueError, KeyError, TypeError):
        raise CliError(f"error getting credentials: {program} failed") from None
    if user == _TOKEN_USER:
        return {"identitytoken": secret, "serveraddress": registry}
    return {"username": user, "password": secret, "serveraddress": registry}
