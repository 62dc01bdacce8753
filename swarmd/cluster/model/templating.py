"""Expand the templates in a container spec with the values of one task.

Workers do it before they create a container. Managers do it with made-up values, to refuse a
service at its creation if its templates would fail on the node.

See docs/reference/behaviour.md#templates.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping

from swarmd import api
from swarmd.cluster.model.names import task_name
from swarmd.gocompat.strconv import quote
from swarmd.gocompat.template import Struct, Template, TemplateError
from swarmd.gocompat.template.budget import StepBudget
from swarmd.gocompat.template.errors import FunctionError
from swarmd.gocompat.template.functions import RESULT_MAX_CHARACTERS, TemplateFunction
from swarmd.gocompat.template.values import type_name

Expand = Callable[[str], str]
# The budget for all templates of one spec, or all templated files of one task. It takes a few
# tenths of a second to use up.
STEPS_MAX = 200_000
# For one spec on a manager, whose thread also sends Raft's heartbeats: about 10 ms.
MANAGER_STEPS_MAX = 10_000
# The maximum size that templates may add to a container spec. The engine returns the spec in every
# inspection.
GROWTH_MAX_BYTES = 1 << 20
_SERVICE = "struct { ID string; Name string; Labels map[string]string }"
_NODE = "struct { ID string; Hostname string; Platform template.Platform }"
_TASK = "struct { ID string; Name string; Slot string }"


class ExpandError(Exception):
    """A template failed; the text names the field that contains it."""


def context(node: api.NodeDescription, task: api.Task) -> Struct:
    """Return the values that a template can use, under their documented names."""
    slot = str(task.slot) if task.slot else task.node_id
    platform = {"Architecture": node.platform.architecture, "OS": node.platform.os}
    service = {
        "ID": task.service_id,
        "Name": task.service_annotations.name,
        "Labels": dict(task.service_annotations.labels),
    }
    return Struct(
        "*template.Context",
        {
            "Service": Struct(_SERVICE, service),
            "Node": Struct(
                _NODE,
                {
                    "ID": task.node_id,
                    "Hostname": node.hostname,
                    "Platform": Struct("template.Platform", platform),
                },
            ),
            "Task": Struct(_TASK, {"ID": task.id, "Name": task_name(task), "Slot": slot}),
        },
    )


def _join(*words: object) -> str:
    """Join the words after the first one, with the first one as separator.

    This is the template function `join <separator> <word>...`, which Go itself does not have.
    """
    for word in words:
        if not isinstance(word, str):
            raise FunctionError(f"wrong type for value; expected string; got {type_name(word)}")
    separator, *rest = (str(word) for word in words)
    if len(separator) * len(rest) > RESULT_MAX_CHARACTERS:
        raise FunctionError("the result is too large")
    return separator.join(rest)


def expander(
    values: Struct, functions: Mapping[str, TemplateFunction] | None = None, steps: int = STEPS_MAX
) -> Expand:
    """Return a function that expands one text with `values`. It raises ExpandError.

    `functions` are added to Go's own functions and `join`. All texts together may take `steps`.
    """
    known = {"join": _join, **(functions or {})}
    budget = StepBudget(steps)

    def expand(text: str) -> str:
        if "{{" not in text:
            return text
        try:
            template = Template("expansion", text, known, missing_key_error=True, budget=budget)
            return template.run(values)
        except TemplateError as error:
            raise ExpandError(str(error)) from None
        # For example `printf "%c" -1`. Catch all exceptions, because a StopIteration raised in a
        # thread would leave the awaiting task hanging.
        except Exception as error:
            raise ExpandError(f"template: expansion: {error}") from None

    return expand


def expand_container(
    node: api.NodeDescription, task: api.Task, spec: api.ContainerSpec, steps: int = STEPS_MAX
) -> api.ContainerSpec:
    """Return a copy of `spec` with the templates in environment, mounts and hostname expanded.

    Raises ExpandError.
    """
    expanded = api.ContainerSpec()
    expanded.CopyFrom(spec)
    expand = expander(context(node, task), steps=steps)
    with _ErrorPrefix("expanding env failed"):
        for number, entry in enumerate(expanded.env):
            expanded.env[number] = _env(expand, entry)
    with _ErrorPrefix("expanding mounts failed"):
        for mount in expanded.mounts:
            _mount(expand, mount)
    with _ErrorPrefix("expanding hostname failed"):
        expanded.hostname = expand(expanded.hostname)
    if expanded.ByteSize() - spec.ByteSize() > GROWTH_MAX_BYTES:
        raise ExpandError(f"templates add more than {GROWTH_MAX_BYTES} bytes to the spec")
    return expanded


class _ErrorPrefix:
    """Puts `prefix: ` before the text of an ExpandError that is raised in its `with` block."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, ExpandError | UnicodeError):  # a spec holds valid UTF-8 only
            raise ExpandError(f"{self._prefix}: {error}") from None


def _env(expand: Expand, entry: str) -> str:
    name, equals, value = entry.partition("=")
    if not equals:
        return entry
    with _ErrorPrefix(f"expanding env {quote(entry)}"):
        return f"{name}={expand(value)}"


def _mount(expand: Expand, mount: api.Mount) -> None:
    with _ErrorPrefix(f"expanding mount source {quote(mount.source)}"):
        mount.source = expand(mount.source)
    with _ErrorPrefix(f"expanding mount target {quote(mount.target)}"):
        mount.target = expand(mount.target)
    if mount.HasField("volume_options"):
        options = mount.volume_options
        with _ErrorPrefix("expanding volume labels"):
            _map(expand, options.labels)
        if options.HasField("driver_config"):
            with _ErrorPrefix("expanding volume driver config"):
                _map(expand, options.driver_config.options)


def _map(expand: Expand, values: MutableMapping[str, str]) -> None:
    for key in sorted(values):
        with _ErrorPrefix(f"expanding map entry {quote(key)}={quote(values[key])}"):
            values[key] = expand(values[key])
