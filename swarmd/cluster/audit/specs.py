"""Says what an update of a service changed, for the audit log.

Only images and numbers of replicas are given with their values. Any other value may be a secret.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from google.protobuf.message import Message

from swarmd import api
from swarmd.base.labels import IMAGE_LABEL

NAMES_MAX = 5  # of one list; further names are counted
_DIGEST = re.compile(r"(@\w+:[0-9a-f]{12})[0-9a-f]+$")
# Fields whose names in the API are not the ones that users know.
_WORDS = {
    "args": "command",
    "command": "entrypoint",
    "dir": "working directory",
    "endpoint": "ports",
    "force_update": "forced restart",
    "labels": "container labels",
    "pull_options": "registry login",
    "restart": "restart policy",
    "rollback": "rollback config",
    "update": "update config",
}


def describe_change(old: api.ServiceSpec, new: api.ServiceSpec) -> str:
    """Return a text such as `image web:1 to web:2; replicas 1 to 3; variables +DEBUG, PORT`.

    Before a name, `+` means added and `-` removed. The text is "" if no setting differs.
    """
    return "; ".join(_changes(old, new))


def _changes(old: api.ServiceSpec, new: api.ServiceSpec) -> Iterator[str]:
    before, after = old.task.container, new.task.container
    if before.image != after.image:
        yield "image {} to {}".format(*_images(before.image, after.image))
    if old.replicated.replicas != new.replicated.replicas:
        yield f"replicas {old.replicated.replicas} to {new.replicated.replicas}"
    former = _named_settings(old)
    for title, settings in _named_settings(new).items():
        if names := _changed_names(former[title], settings):
            more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
            yield f"{title} {', '.join(names[:NAMES_MAX])}{more}"
    yield from _other_fields(before, after, "image", "env", "secrets", "configs")
    yield from _other_fields(old.task, new.task, "container")
    yield from _other_fields(old, new, "annotations", "task", "replicated")


def _images(*images: str) -> list[str]:
    """Leave out the digests, or shorten them if nothing else differs."""
    names = [image.partition("@")[0] for image in images]
    return names if len(set(names)) > 1 else [_DIGEST.sub(r"\1", image) for image in images]


def _named_settings(spec: api.ServiceSpec) -> dict[str, Mapping[str, object]]:
    container, labels = spec.task.container, spec.annotations.labels
    return {
        "variables": {variable.partition("=")[0]: variable for variable in container.env},
        "secrets": {secret.secret_name: secret for secret in container.secrets},
        "configs": {config.config_name: config for config in container.configs},
        "labels": {key: value for key, value in labels.items() if key != IMAGE_LABEL},
    }


def _changed_names(old: Mapping[str, object], new: Mapping[str, object]) -> list[str]:
    return [
        f"{'+' if name not in old else '-' if name not in new else ''}{name}"
        for name in sorted({*old, *new})
        if old.get(name) != new.get(name)
    ]


def _other_fields(old: Message, new: Message, *described: str) -> Iterator[str]:
    for field in old.DESCRIPTOR.fields:
        name = field.name
        if name not in described and getattr(old, name) != getattr(new, name):
            yield _WORDS.get(name, name.replace("_", " "))
