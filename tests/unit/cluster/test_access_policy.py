"""The allow-list of fields, and grants. The policy itself is tried in `wire/test_rest_roles.py`."""

from __future__ import annotations

import re
from typing import Any

import pytest

from swarmd import api
from swarmd.base import labels
from swarmd.base.errors import InvalidArgument
from swarmd.cluster.access.fields import ALLOWED, TEMPLATE, VALUES, admin_fields
from swarmd.cluster.access.grants import is_granted, parse_grant
from swarmd.cluster.access.policy import ALLOWED_LABELS
from swarmd.cluster.model.templating import expand_container

PACKAGE = "docker.swarmkit.v1."
FOR_ADMINS = {
    "Annotations.indices",
    "IPAMOptions.configs",
    "NetworkAttachmentConfig.addresses",
    "NetworkAttachmentConfig.driver_attachment_opts",
    "NetworkSpec.ingress",
    "NetworkSpec.network",
    "SecretSpec.driver",
    "TaskSpec.attachment",
    "TaskSpec.generic",
    "TaskSpec.resource_references",
}


def test_each_field_of_a_spec_has_been_decided() -> None:
    specs = (api.ServiceSpec, api.NetworkSpec, api.SecretSpec, api.ConfigSpec)
    waiting: list[Any] = [spec.DESCRIPTOR for spec in specs]
    found = set()
    while waiting:
        for field in waiting.pop().fields:
            found.add(field.full_name)
            if field.enum_type and field.full_name in ALLOWED:
                assert field.full_name.removeprefix(PACKAGE) in VALUES
            inner = field.message_type
            is_ours = inner and inner.full_name.startswith(PACKAGE)
            if field.full_name in ALLOWED and is_ours and not inner.GetOptions().map_entry:
                waiting.append(inner)
    assert {name.removeprefix(PACKAGE) for name in found ^ ALLOWED} == FOR_ADMINS
    assert {PACKAGE + name for name in VALUES} <= ALLOWED


def test_each_label_of_swarmd_has_been_decided() -> None:
    keys = {value for name, value in vars(labels).items() if name.endswith("_LABEL")}
    allowed = {key for key in keys for place in ALLOWED_LABELS.values() if place.fullmatch(key)}
    not_reserved, of_nodes = {labels.NAMESPACE_LABEL, labels.IMAGE_LABEL}, {labels.DRAIN_LABEL}
    of_nodes |= {labels.REPORT_LABEL}
    assert keys - allowed == not_reserved | of_nodes | {labels.CONTAINER_DOMAINS_LABEL}


@pytest.mark.parametrize(
    ("text", "is_allowed"),
    [
        ('{"json": {"a": 1}}', True),
        ("{{.Node.Hostname}}-{{ .Task.Slot -}}", True),
        ('{{if eq (env "A") "}}"}}{{secret "a"}}{{else}}b{{end}}', True),
        ("{{.Task.ID}}" * 257, False),
        ("{{range 9}}{{end}}", False),
        ('{{define "a"}}{{end}}', False),
        ('{{"a" | printf "%9s"}}', False),
        ('{{join (join "ab" "" "") "" ""}}', False),
        ("{{$a := 1}}", False),
        ('{{"\\""}}{{range 9}}{{"}}', False),
        ("{{{range 9}}", False),
    ],
)
def test_templates_of_deployers(text: str, is_allowed: bool) -> None:
    assert bool(TEMPLATE.fullmatch(text)) is is_allowed


def test_a_path_may_have_a_name_and_an_id() -> None:
    assert re.fullmatch(VALUES["Mount.target"], "/{{.Task.Name}}{{.Node.ID}}a")


@pytest.mark.parametrize("form", ["%s", "A=%s", "A=B=%s", '{{"=%s"}}', '{{"%s"}}=', '{{"%s"}}'])
def test_a_loop_that_a_node_would_run_is_for_admins(form: str) -> None:
    text = form % "{{range 3}}x{{end}}"
    containers: list[Any] = [
        {"env": [text]},
        {"hostname": text},
        {"mounts": [{"source": text}]},
        {"mounts": [{"target": text}]},
        {"mounts": [{"volume_options": {"labels": {"key": text}}}]},
        {"mounts": [{"volume_options": {"driver_config": {"options": {"key": text}}}}]},
    ]
    specs = [api.ContainerSpec(**fields) for fields in containers]
    node, task = api.NodeDescription(), api.Task()
    looping = [spec for spec in specs if "xxx" in str(expand_container(node, task, spec))]
    assert bool(looping) == (not form.startswith('{{"%s'))
    assert all(list(admin_fields(spec)) for spec in looping)


def test_fields_for_admins_are_found_at_any_depth() -> None:
    spec = api.ServiceSpec()
    spec.task.generic.kind = "plugin"
    spec.task.networks.add(addresses=["10.0.0.2"])
    spec.endpoint.ports.add().MergeFromString(b"\xf8\x07\x01")  # field 127
    assert sorted(admin_fields(spec)) == [
        "NetworkAttachmentConfig.addresses",
        "TaskSpec.generic",
        "an unknown field of PortConfig",
    ]


@pytest.mark.parametrize(
    ("grant", "right", "expected"),
    [
        ("capability:cap_net_admin", "capability:NET_ADMIN", True),
        ("bind:/srv/", "bind:/srv", True),
        ("bind:/srv", "bind:/srv:ro", True),
        ("bind:/", "bind:/etc", False),
        ("port:80-443", "port:443", True),
        ("port:80", "port:8", False),
        ("port:80-443", "port:90-100", True),
        ("port:80-443", "port:400-500", False),
    ],
)
def test_what_a_grant_covers(grant: str, right: str, expected: bool) -> None:
    assert is_granted(right, [parse_grant(grant)]) is expected


@pytest.mark.parametrize(
    "text",
    [
        *("", "db", "secret:", "secret:*", "role:admin", "stack:b", "bind:srv", "bind:/a:rw"),
        *("bind:/{{.Service.Name}}", "port:90-80", "privilege:all", "socket:admin", "subnet:1/8"),
        *("bind:/var/run/docker.sock:ro", "limit:tasks", "limit:cpus=1", "alias:db", "label:x"),
    ],
)
def test_invalid_grant_says_what_is_expected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="expected"):
        parse_grant(text)


@pytest.mark.parametrize("text", ["capability:NET_RAW", "network:bridge"])
def test_no_grant_lifts_the_profile(text: str) -> None:
    assert not is_granted(text, [text]), "a user may have it from an earlier version"
    with pytest.raises(InvalidArgument, match="only an admin"):
        parse_grant(text)
