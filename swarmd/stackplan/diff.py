"""Compare service specs field by field, without what a manager adds, drops or reorders."""

from __future__ import annotations

import json
import posixpath
import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from swarmd.gocompat.durations import show_duration

Json = dict[str, Any]

# Lists whose order is irrelevant, with the fields that identify their entries.
_NAMED: dict[str, Callable[[Any], str]] = {
    "Env": lambda entry: entry.partition("=")[0],
    "Mounts": lambda mount: posixpath.normpath(mount["Target"]),
    "Networks": lambda network: network["Target"],
    "Ulimits": lambda limit: limit["Name"],
    "Secrets": lambda use: use["File"]["Name"].removeprefix("/run/secrets/"),
    "Configs": lambda use: use.get("File", {}).get("Name", "").removeprefix("/"),
    "Ports": lambda port: (
        f"{port.get('PublishedPort', '')}:{port.get('TargetPort', 0)}/{port['Protocol']}"
    ),
}
_UNORDERED = ("Aliases", "Constraints", "Hosts", "Platforms")
_MAPS = ("Labels", "Options", "DriverOpts", "Sysctls")
# Fields in which a zero or empty value differs in meaning from an absent one.
_PRESENCE = re.compile(
    r"\.(Init|StopGracePeriod|RestartPolicy\.Delay|SwapBytes|MemorySwappiness|Parallelism)$"
    r"|^Mode\.(Global|GlobalJob|Replicated\.Replicas)$"
)
_DEFAULTS = {"Isolation": "default", "Runtime": "container", "Propagation": "rprivate"}
# Ids are skipped because the names are compared. CreateMountpoint is skipped because older managers
# do not store it, and it is not worth replacing a running task for.
_SKIPPED = ("SecretID", "ConfigID", "CreateMountpoint")
_HIDDEN = re.compile(r"\.Env\[|\.Options\.|\.DriverOpts\.")
_DURATION = re.compile(r"(Delay|Interval|Monitor|Period|Timeout|Window)$")
_VALUE_CHARS_MAX = 200


class Difference(NamedTuple):
    """A field, as `TaskTemplate.ContainerSpec.Env[TZ]`, and its values. None means absent."""

    path: str
    old: Any
    new: Any

    def __str__(self) -> str:
        """Return `PATH: OLD -> NEW`. Variables and drivers' options often hold passwords."""
        path = self.path.removeprefix("TaskTemplate.").removeprefix("ContainerSpec.")
        old, new = (self._shown(value) for value in (self.old, self.new))
        return f"{path}: {new}" if self.old is None else f"{path}: {old} -> {new}"

    def _shown(self, value: Any) -> str:
        if value is None:
            return "(none)"
        if _HIDDEN.search(f".{self.path}"):
            return "(hidden)"
        if isinstance(value, int) and _DURATION.search(self.path):
            return show_duration(value)
        if self.path.endswith(".File.Mode"):
            return f"0{value:o}"
        text = json.dumps(value, ensure_ascii=False)
        return text if len(text) <= _VALUE_CHARS_MAX else f"{text[:_VALUE_CHARS_MAX]}..."


def differences(old: Json, new: Json) -> list[Difference]:
    """Return the fields in which two specs differ. Both must name networks in the same way."""
    before, after = dict(_fields("", "", old)), dict(_fields("", "", new))
    return [
        Difference(path, before.get(path), after.get(path))
        for path in sorted(before.keys() | after.keys())
        if before.get(path) != after.get(path)
    ]


def _fields(path: str, name: str, value: Any) -> Iterator[tuple[str, Any]]:
    if value is None or name in _SKIPPED or value == _DEFAULTS.get(name):
        return
    if not value:
        if _PRESENCE.search(path):
            yield path, value
    elif isinstance(value, dict) and name in _MAPS:
        yield from ((f"{path}.{key}", text) for key, text in value.items())
    elif isinstance(value, dict):
        for field, item in value.items():
            if (name, field) != ("File", "Name"):  # it names the entry
                yield from _fields(f"{path}.{field}".lstrip("."), field, item)
    elif name in _NAMED:
        seen: Counter[str] = Counter()
        for item in value:
            key = _NAMED[name](item)
            yield from _fields(f"{path}[{key}]" + "'" * seen[key], "", item)
            seen[key] += 1
    elif name in ("Source", "Target"):  # Compose drops a slash at the end, and docker keeps it
        yield path, posixpath.normpath(value)
    elif name in _UNORDERED:
        yield path, sorted(value, key=lambda item: json.dumps(item, sort_keys=True))
    else:
        yield path, value
