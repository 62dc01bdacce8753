"""Convert a compose project to the objects of a stack. Pure: no files, no daemon."""

from __future__ import annotations

import base64
from dataclasses import dataclass, field

from swarmctl.commands.service.spec import omit_empty
from swarmctl.stack.compose import Json, Project
from swarmctl.stack.context import PREDEFINED_NETWORKS, Context
from swarmctl.stack.keys import check_keys
from swarmctl.stack.mounts import label_volume_groups
from swarmctl.stack.service import ServiceConverter, isolated_network
from swarmctl.versions import KINDS
from swarmd.stackplan.report import Report


@dataclass
class Stack:
    """The wanted state of a stack, in the JSON of the REST API.

    `services` has ServiceSpecs by their key in the file. `networks` has the bodies of
    `POST /networks/create` by name. `files` has the specs of secrets and configs by (kind, name).
    Networks, secrets and configs that services use and that are not here are external.
    """

    name: str
    report: Report
    services: dict[str, Json] = field(default_factory=dict)
    networks: dict[str, Json] = field(default_factory=dict)
    files: dict[tuple[str, str], Json] = field(default_factory=dict)


def convert(
    project: Project, api_version: tuple[int, ...], has_docker_nodes: bool = False
) -> Stack:
    """Return the stack for `project`. Its report names all that does not take effect."""
    context = Context(project, api_version, has_docker_nodes)
    stack = Stack(project.name, context.report)
    check_keys(project.model, context.report)
    services = context.section("services")
    for key, service in services.items():
        try:
            stack.services[key] = ServiceConverter(context, key).spec()
        except ValueError as error:
            context.report.refuse(f"services.{key}", str(error))
        if service.get("network_mode") == "none":
            name = isolated_network(context, key)
            stack.networks[name] = _network(context, key, name, {"internal": True})
    label_volume_groups(stack.services.values())
    used = {key for service in services.values() for key in service.get("networks") or ()}
    first_keys = dict.fromkeys(stack.networks, "")  # the key in the file, by name
    for key, entry in context.section("networks").items():
        name = context.object_name("networks", key)
        if key in used and not entry.get("external") and name not in PREDEFINED_NETWORKS:
            if name in stack.networks and "." in key + first_keys[name]:
                text = f"would have the name {name}, like {first_keys[name]}: give it a `name:`"
                context.report.refuse(f"networks.{key}", text)
            first_keys[name] = key
            stack.networks[name] = _network(context, key, name, entry)
    for kind in KINDS:
        used = {
            use["source"] for service in services.values() for use in service.get(f"{kind}s", ())
        }
        for key, entry in context.section(f"{kind}s").items():
            if not entry.get("external") and (spec := _file(context, kind, key, key in used)):
                stack.files[kind, spec["Name"]] = spec
    return stack


def _network(context: Context, key: str, name: str, entry: Json) -> Json:
    driver, options = entry.get("driver", "overlay"), entry.get("driver_opts") or {}
    if driver == "bridge":  # Compose's default, whose equivalent for services is an overlay network
        driver = "overlay"
        for option in [option for option in options if ".network.bridge." in option]:
            path = f"networks.{key}.driver_opts.{option}"
            context.report.warn(path, "ignored: in a swarm, this is an overlay network")
        options = {
            option: value for option, value in options.items() if ".network.bridge." not in option
        }
    ipam, pools = entry.get("ipam") or {}, []
    for pool in ipam.get("config") or ():
        fields = {"Subnet": "subnet", "IPRange": "ip_range", "Gateway": "gateway"}
        pools.append(omit_empty({field: pool.get(source) for field, source in fields.items()}))
    return omit_empty(
        {
            "Name": name,
            "Driver": driver,
            "Scope": "swarm",
            "Options": options,
            "Internal": entry.get("internal"),
            "Attachable": entry.get("attachable"),
            "EnableIPv6": entry.get("enable_ipv6"),
            "Labels": context.labels(entry.get("labels")),
            "IPAM": omit_empty(
                {"Driver": ipam.get("driver"), "Options": ipam.get("options"), "Config": pools}
            ),
        }
    )


def _file(context: Context, kind: str, key: str, used: bool) -> Json | None:
    entry = context.entry(f"{kind}s", key)
    spec = {
        "Name": context.object_name(f"{kind}s", key),
        "Labels": context.labels(entry.get("labels")),
        "Templating": omit_empty({"Name": entry.get("template_driver")}),
        "Driver": omit_empty({"Name": entry.get("driver"), "Options": entry.get("driver_opts")}),
    }
    if not entry.get("driver"):
        data = context.project.contents.get((kind, key), entry.get("content", "").encode())
        if isinstance(data, str) or not data:
            if used:  # else it may belong to a profile that is off
                text = data if isinstance(data, str) else f"a swarm cannot store an empty {kind}"
                context.report.refuse(f"{kind}s.{key}", text)
            return None
        spec["Data"] = base64.b64encode(data).decode()
    return omit_empty(spec)
