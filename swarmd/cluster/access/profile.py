"""The restricted profile: what every task of a deployer runs with, whatever its grants are. Pure.

`restrict` writes the profile into a spec, in fields that Docker Engine nodes obey too. A swarmd
node runs a task that has `PROFILE_LABEL` only if `violation` finds nothing in it.

See docs/design/access.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import deepcopy

from swarmd import api
from swarmd.base import images
from swarmd.base.labels import IMAGE_LABEL, NAMESPACE_LABEL, PROFILE_LABEL, RAW_SOCKETS
from swarmd.cluster.access.grants import capability_name

Networks = Mapping[str, api.Network]
"""The networks that a spec refers to, by id. One that is missing counts as another stack's."""

_PRIVATE = (api.Mount.BindOptions.Propagation.RPRIVATE, api.Mount.BindOptions.Propagation.PRIVATE)


def stack_of(annotations: api.Annotations) -> str:
    """Return the stack of an object; "" if it is in none."""
    return annotations.labels.get(NAMESPACE_LABEL, "")


def attachments(spec: api.ServiceSpec) -> list[api.NetworkAttachmentConfig]:
    """Return the networks of a service, from both places in which a spec can have them."""
    return [*spec.task.networks, *spec.networks]


def outbound_network(spec: api.ServiceSpec) -> api.NetworkSpec:
    """Return the network that replaces the engine's default bridge for a service without one."""
    stack = stack_of(spec.annotations)
    annotations = api.Annotations(name=f"{stack}_outbound", labels={NAMESPACE_LABEL: stack})
    return api.NetworkSpec(annotations=annotations, driver_config=api.Driver(name="overlay"))


def restrict(spec: api.ServiceSpec, networks: Networks, outbound: str = "") -> api.ServiceSpec:
    """Return the spec that is stored for a deployer's `spec`. A second call changes nothing.

    `outbound` is the id of the `outbound_network`, which only a spec without networks needs.
    """
    spec = deepcopy(spec)
    if outbound and not attachments(spec):
        spec.task.networks.add(target=outbound)
    if _has_false_image_label(spec):
        del spec.annotations.labels[IMAGE_LABEL]
    list(_apply(spec, networks))
    return spec


def losses(spec: api.ServiceSpec, networks: Networks) -> list[str]:
    """Return warnings about the settings that `spec` asks for and `restrict` removes."""
    lost = dict.fromkeys(_apply(deepcopy(spec), networks))
    return [f"the restricted profile ({PROFILE_LABEL}) removes {setting}" for setting in lost]


def violation(spec: api.ServiceSpec, networks: Networks) -> str:
    """Return why the tasks of `spec` would not be restricted; "" if they would be."""
    if PROFILE_LABEL not in spec.task.container.labels:
        return f"it lacks the container label {PROFILE_LABEL}"
    if not attachments(spec) or "bridge" in (n.spec.annotations.name for n in networks.values()):
        return "it would be on the engine's default bridge"
    if restrict(spec, networks).task != spec.task:
        return f"it must drop {RAW_SOCKETS}, have private binds, and no alias in others' networks"
    return ""


def _apply(spec: api.ServiceSpec, networks: Networks) -> Iterator[str]:
    """Change `spec` in place, and yield each setting that its author would miss."""
    container, stack = spec.task.container, stack_of(spec.annotations)
    container.labels[PROFILE_LABEL] = "restricted"

    # With raw sockets a task could forge ARP replies and source addresses.
    for name in [name for name in container.capability_add if capability_name(name) == "NET_RAW"]:
        container.capability_add.remove(name)
        yield "the capability NET_RAW"
    if RAW_SOCKETS not in container.capability_drop:
        container.capability_drop.append(RAW_SOCKETS)

    for mount in (mount for mount in container.mounts if mount.type == api.Mount.Type.BIND):
        options = mount.bind_options
        if options.propagation not in _PRIVATE:
            options.ClearField("propagation")
            yield f"the bind propagation of {mount.target}"
        if options.createmountpoint:
            options.createmountpoint = False
        if mount.readonly:  # before version 25, engines leave the mounts below the source writable
            options.nonrecursive = True
            options.readonlynonrecursive = options.readonlyforcerecursive = False

    # Engines resolve a container's host name in all of its networks, like an alias.
    short_name = spec.annotations.name.removeprefix(f"{stack}_")  # `stack deploy` always adds it
    for attachment in attachments(spec):
        network = networks.get(attachment.target, api.Network()).spec.annotations
        if network.name == "host" or (stack and stack_of(network) == stack):
            continue
        where = f"because the network {network.name} is not in the stack"
        yield from (f"the alias {a}, {where}" for a in attachment.aliases if a != short_name)
        yield from [f"the host name, {where}"] if container.hostname else []
        attachment.ClearField("aliases")
        container.ClearField("hostname")


def _has_false_image_label(spec: api.ServiceSpec) -> bool:
    """Whether `IMAGE_LABEL` names another image than the spec's, with or without its digest.

    If the label has the image of its file, `stack deploy` keeps the stored image. An admin would
    then give its binds, secrets and registry password to an image that the deployer chose.
    """
    text = spec.task.container.image
    label, image = spec.annotations.labels.get(IMAGE_LABEL, text), images.pullable(text)
    names = (image, image._replace(digest="")) if image else ()
    return label != text and images.pullable(label) not in names
