"""The files with secrets and configs that a container gets. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from posixpath import isabs, join
from typing import TypeVar

from swarmd import api
from swarmd.base.confidential import Confidential
from swarmd.base.go.template.errors import CallTrouble
from swarmd.cluster.model.templating import ExpandError, context, expander
from swarmd.worker.executor.base import Payloads, TaskFailed

T = TypeVar("T")
SECRETS = "/run/secrets"
PERMISSIONS = 0o777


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
    try:
        uid, gid = int(target.uid or 0), int(target.gid or 0)
    except ValueError:
        raise TaskFailed(f"owner of {path} is not a number") from None
    return File(path, data, uid, gid, target.mode & PERMISSIONS)


class _Reader:
    """Returns the content of secrets and configs, and expands those that are templates."""

    def __init__(
        self,
        node: api.NodeDescription,
        task: api.Task,
        spec: api.ContainerSpec,
        payloads: Payloads,
    ) -> None:
        self._values = context(node, task)
        self._spec = spec
        self._payloads = payloads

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
        functions = {"secret": self._secret, "config": self._config, "env": self._env}
        try:
            text = expander(self._values, functions)(spec.data.decode("utf-8", "surrogateescape"))
        except ExpandError as error:
            raise TaskFailed(f"failed to expand templated {kind} {id}: {error}") from None
        return text.encode("utf-8", "surrogateescape")

    # Functions for templates: the task's other payloads by file name, unexpanded, and its
    # environment.

    def _secret(self, name: str) -> str:
        ids = ((one.file.name, one.secret_id) for one in self._spec.secrets if one.HasField("file"))
        return _by_target("secret", name, ids, lambda id: self._payloads.secrets[id].spec.data)

    def _config(self, name: str) -> str:
        ids = ((one.file.name, one.config_id) for one in self._spec.configs if one.HasField("file"))
        return _by_target("config", name, ids, lambda id: self._payloads.configs[id].spec.data)

    def _env(self, name: str) -> str:
        pairs = (entry.partition("=") for entry in self._spec.env)
        return next((value for key, equals, value in pairs if equals and key == name), "")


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
                raise CallTrouble(f"{kind} {id} not found") from None
    raise CallTrouble(f"{kind} target {name} not found")
