"""The files with secrets and configs that a container gets. No I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from posixpath import isabs, join
from typing import Any, TypeVar

from msgspec.structs import replace

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.cluster.model.templating import ExpandError, context, expander
from swarmd.gocompat.template.errors import FunctionError
from swarmd.worker.engine.base import Payloads, TaskFailed

T = TypeVar("T")
SECRETS = "/run/secrets"
PERMISSIONS = 0o777
ID_MAX = 2**32 - 2


class File(Confidential, frozen=True):
    """One file in the container: path, owner, mode and content."""

    path: str
    data: bytes
    uid: int = 0
    gid: int = 0
    mode: int = 0o444


def files_of(
    node: api.NodeDescription, task: api.Task, spec: api.ContainerSpec, payloads: Payloads
) -> list[File]:
    """Return the files with the secrets and configs of `task`. Raises `TaskFailed`.

    `spec` is the task's container spec with expanded templates.
    """
    reader = _Reader(node, task, spec, payloads)
    files = []
    for secret in spec.secrets:
        if secret.HasField("file"):
            data = reader.secret(secret.secret_id)
            files.append(_file(secret.file, SECRETS, data))
    for config in spec.configs:
        if config.HasField("file"):
            data = reader.config(config.config_id)
            files.append(_file(config.file, "/", data))
    return files


def _file(target: api.FileTarget, folder: str, data: bytes) -> File:
    path = target.name if isabs(target.name) else join(folder, target.name)
    owner = [text or "0" for text in (target.uid, target.gid)]
    if not all(re.fullmatch(r"[0-9]{1,10}", text) and int(text) <= ID_MAX for text in owner):
        raise TaskFailed(f"owner of {path} is not a number from 0 to {ID_MAX}")
    return File(path, data, int(owner[0]), int(owner[1]), target.mode & PERMISSIONS)


def with_host_owners(files: list[File], engine_info: Mapping[str, Any]) -> list[File]:
    """Return `files` with the ids that their owners have on the host.

    `engine_info` is the response to GET /info. With `--userns-remap`, the engine's root directory
    is named after the host's ids of a container's root: `/var/lib/docker/UID.GID`. With a rootless
    engine, that root is the user who runs it and swarmd; -1 keeps a file's owner.
    """
    options = engine_info.get("SecurityOptions") or []
    if "name=rootless" in options:
        return [replace(file, uid=file.uid or -1, gid=file.gid or -1) for file in files]
    root = re.search(r"/(\d+)\.(\d+)$", engine_info.get("DockerRootDir") or "")
    if "name=userns" not in options or root is None:
        return files
    uid, gid = int(root[1]), int(root[2])
    return [replace(file, uid=file.uid + uid, gid=file.gid + gid) for file in files]


class _Reader:
    """Returns the content of secrets and configs, and expands those that are templates."""

    def __init__(
        self,
        node: api.NodeDescription,
        task: api.Task,
        spec: api.ContainerSpec,
        payloads: Payloads,
    ) -> None:
        functions = {"secret": self._secret, "config": self._config, "env": self._env}
        self._expand = expander(context(node, task), functions)
        self._spec = spec
        self._payloads = payloads
        pairs = (entry.partition("=") for entry in reversed(spec.env))
        self._environment = {key: value for key, equals, value in pairs if equals}

    def secret(self, id: str) -> bytes:
        """Return the content of a secret. Raises `TaskFailed`."""
        return self._expanded("secret", id, _find("secret", self._payloads.secrets, id).spec)

    def config(self, id: str) -> bytes:
        """Return the content of a config. Raises `TaskFailed`."""
        return self._expanded("config", id, _find("config", self._payloads.configs, id).spec)

    def _expanded(self, kind: str, id: str, spec: api.SecretSpec | api.ConfigSpec) -> bytes:
        if not spec.HasField("templating"):
            return spec.data
        if spec.templating.name != "golang":
            raise TaskFailed("unrecognized template type")
        try:
            text = self._expand(spec.data.decode("utf-8", "surrogateescape"))
            return text.encode("utf-8", "surrogateescape")
        except (ExpandError, UnicodeError) as error:
            raise TaskFailed(f"failed to expand templated {kind} {id}: {error}") from None

    # Functions for templates: the task's other payloads by file name, unexpanded, and its
    # environment.

    def _secret(self, name: str) -> str:
        ids = (
            (reference.file.name, reference.secret_id)
            for reference in self._spec.secrets
            if reference.HasField("file")
        )
        return _by_target("secret", name, ids, lambda id: self._payloads.secrets[id].spec.data)

    def _config(self, name: str) -> str:
        ids = (
            (reference.file.name, reference.config_id)
            for reference in self._spec.configs
            if reference.HasField("file")
        )
        return _by_target("config", name, ids, lambda id: self._payloads.configs[id].spec.data)

    def _env(self, name: str) -> str:
        return self._environment.get(name, "")


def _find(kind: str, found: Mapping[str, T], id: str) -> T:
    if id not in found:
        raise TaskFailed(f"{kind} {id} was not given to this node")
    return found[id]


def _by_target(
    kind: str, name: str, ids: Iterator[tuple[str, str]], data: Callable[[str], bytes]
) -> str:
    for target, id in ids:
        if target == name:
            try:
                return data(id).decode("utf-8", "surrogateescape")
            except KeyError:
                raise FunctionError(f"{kind} {id} not found") from None
    raise FunctionError(f"{kind} target {name} not found")
