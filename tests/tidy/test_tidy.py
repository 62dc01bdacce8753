"""Rules that no linter checks: generated code, warnings, merge marks and large files."""

from __future__ import annotations

import filecmp
import re
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

from tests.harness.checkout import tracked

ROOT = Path(__file__).resolve().parents[2]


def test_generated_messages_are_fresh(tmp_path: Path) -> None:
    names = sorted(str(p.relative_to(ROOT / "proto")) for p in (ROOT / "proto").rglob("*.proto"))
    subprocess.run(
        [
            *(sys.executable, "-m", "grpc_tools.protoc", "-Iproto"),
            *(f"--python_out={tmp_path}", f"--pyi_out={tmp_path}"),
            *names,
        ],
        cwd=ROOT,
        check=True,
    )
    made = sorted(p.relative_to(tmp_path) for p in tmp_path.rglob("*_pb2.py*"))
    kept = sorted(p.relative_to(ROOT) for p in (ROOT / "swarmd/api/pb").glob("*_pb2.py*"))
    assert made == kept
    stale = [str(p) for p in made if not filecmp.cmp(tmp_path / p, ROOT / p, shallow=False)]
    assert not stale, f"run `make proto`: {stale}"


def test_generated_clients_are_fresh() -> None:
    made = subprocess.check_output([sys.executable, "proto/stubs.py"], cwd=ROOT, text=True)
    assert made == (ROOT / "swarmd/transport/rpc/stubs.py").read_text(), "run `make proto`"


def test_the_built_web_ui_is_fresh() -> None:
    page = ROOT / "swarmd/ui"
    files = [p for g in ("src/*.ts", "src/*.css", "static/page.*") for p in sorted(page.glob(g))]
    found = [f"{sha256(p.read_bytes()).hexdigest()}  {p.relative_to(page)}" for p in files]
    assert found == (page / "built.sha256").read_text().splitlines(), "run `make ui`"


def test_exported_names_are_fresh() -> None:
    from swarmd import api

    exported = set(api.__all__)
    for path in (ROOT / "proto/swarmd/api/pb").glob("*.proto"):
        if path.stem in ("networkdb", "raftpb", "options"):
            continue
        for name in re.findall(r"^(?:message|enum) (\w+)", path.read_text(), re.M):
            assert name in exported, f"run `make proto`: {name} is missing"


def test_warnings_cannot_control_the_terminal() -> None:
    """`output.warn` escapes control characters, which texts of a daemon may contain."""
    found = [
        path.name
        for path in (ROOT / "swarmctl/commands").rglob("*.py")
        if re.search(r"file=sys\.stderr|err=True", path.read_text())
    ]
    assert not found, f"use output.warn in {found}"


def test_no_merge_is_left_half_done() -> None:
    marks = ("<" * 7 + " ", ">" * 7 + " ")
    found = [
        f"{path.relative_to(ROOT)}:{number}"
        for path in tracked()
        if path.suffix in (".py", ".md", ".toml", ".proto", "") and path.stat().st_size < 400_000
        for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1)
        if line.startswith(marks)
    ]
    assert not found, found


def test_no_large_files() -> None:
    large = [str(p.relative_to(ROOT)) for p in tracked() if p.stat().st_size > 400_000]
    assert not large, large
