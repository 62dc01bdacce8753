"""Image references, as the command line, managers and workers read them."""

from __future__ import annotations

import pytest

from swarmd.base.images import parse, pullable
from swarmd.manager.controlapi.validate_task import is_image_reference

HEX = "0123456789abcdef" * 4
DIGEST = f"sha256:{HEX}"


@pytest.mark.parametrize(
    ("text", "parts", "name", "pulled"),
    [
        ("box", ("docker.io", "library/box", "", ""), "box", "box:latest"),
        ("box:1", ("docker.io", "library/box", "1", ""), "box", "box:1"),
        ("docker.io/library/box:1", ("docker.io", "library/box", "1", ""), "box", "box:1"),
        ("index.docker.io/box", ("docker.io", "library/box", "", ""), "box", "box:latest"),
        (
            "docker.io/a.b/c",
            ("docker.io", "a.b/c", "", ""),
            "docker.io/a.b/c",
            "docker.io/a.b/c:latest",
        ),
        ("docker.io/me/box", ("docker.io", "me/box", "", ""), "me/box", "me/box:latest"),
        ("library/a/b", ("docker.io", "library/a/b", "", ""), "library/a/b", "library/a/b:latest"),
        ("host:5/box", ("host:5", "box", "", ""), "host:5/box", "host:5/box:latest"),
        ("[::1]:5/box:2", ("[::1]:5", "box", "2", ""), "[::1]:5/box", "[::1]:5/box:2"),
        ("localhost/box", ("localhost", "box", "", ""), "localhost/box", "localhost/box:latest"),
        ("UPPER/box", ("UPPER", "box", "", ""), "UPPER/box", "UPPER/box:latest"),
        (f"box@{DIGEST}", ("docker.io", "library/box", "", DIGEST), "box", f"box@{DIGEST}"),
        (f"me/box:1@{DIGEST}", ("docker.io", "me/box", "1", DIGEST), "me/box", None),
    ],
)
def test_references_are_taken_apart(
    text: str, parts: tuple[str, ...], name: str, pulled: str | None
) -> None:
    image = parse(text)
    assert image is not None
    assert (tuple(image), image.name) == (parts, name)
    assert str(pullable(text)) == (pulled or text)


def test_image_ids_cannot_be_pulled() -> None:
    assert pullable(DIGEST) is None and pullable(HEX) is None and parse(HEX) is None


def test_managers_refuse_a_registry_that_only_newer_clients_recognise() -> None:
    assert parse("UPPER/box") is not None and not is_image_reference("UPPER/box")
