"""Installation: the lock file, the manual pages, the systemd unit, and the content of a wheel."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from swarmd import VERSION
from tests.harness.checkout import tracked

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
LOCKS = {"runtime.txt": ("build",), "dev.txt": ("build", "test", "dev")}


def pins(lock: str) -> dict[str, str]:
    """Return the versions in a lock file, each with hashes of its files."""
    found = {}
    for line in (ROOT / "requirements" / lock).read_text().replace("\\\n", "").splitlines():
        pin, *hashes = line.partition("#")[0].split("--hash=sha256:")
        if pin.strip():
            assert hashes, f"{pin} has no hash"
            requirement = Requirement(pin)
            found[requirement.name] = str(requirement.specifier).removeprefix("==")
    return found


@pytest.mark.parametrize("lock", LOCKS)
def test_the_lock_has_what_the_project_asks_for(lock: str) -> None:
    assert "://" not in (ROOT / "requirements" / lock).read_text(), (
        "names an index; mirrors must do"
    )
    locked = pins(lock)
    asked = [*PROJECT["build-system"]["requires"], *PROJECT["project"]["dependencies"]]
    for extra in LOCKS[lock]:
        asked += PROJECT["project"]["optional-dependencies"][extra]
    wanted = [one for one in map(Requirement, asked) if one.name != "swarmd"]
    assert len(wanted) > 10
    missing = [str(one) for one in wanted if locked.get(one.name, "0") not in one.specifier]
    assert not missing, f"run `make lock`: {missing}"


def test_both_locks_agree() -> None:
    assert pins("runtime.txt").items() <= pins("dev.txt").items()


def test_manual_pages_are_fresh(tmp_path: Path) -> None:
    command = [sys.executable, "scripts/manpages.py", str(tmp_path)]
    subprocess.run(command, cwd=ROOT, check=True, stdin=subprocess.DEVNULL)
    made = {path.name: path.read_text() for path in tmp_path.iterdir()}
    kept = {path.name: path.read_text() for path in (ROOT / "docs/man").iterdir()}
    assert made == kept, "run `make man`"


@pytest.mark.parametrize("name", ["swarmd", "swarmd-net"])
def test_systemd_understands_the_unit(tmp_path: Path, name: str) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no systemd-analyze on this machine")
    unit = tmp_path / f"{name}.service"
    text = (ROOT / "swarmd/daemon" / unit.name).read_text()
    # The unit has the path of an installed program, which a checkout does not have.
    text = text.replace(f"/usr/local/bin/{name}", "/bin/true")
    unit.write_text(text)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(unit)], capture_output=True, text=True
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_secrets_of_containers_stay_until_swarmd_is_removed() -> None:
    unit = (ROOT / "swarmd/daemon/swarmd.service").read_text()
    assert "RuntimeDirectoryPreserve=yes" in unit.splitlines()
    removal = (ROOT / "docs/guide/install.md").read_text().partition("## Remove")[2]
    assert "rm -rf /run/swarmd" in removal


def build(kind: str, source: Path, out: Path) -> Path:
    """Build a "wheel" or "sdist" of `source` with the hook that pip calls."""
    code = f"import sys, backend; print(backend.build_{kind}(sys.argv[1]), file=sys.stderr)"
    done = subprocess.run(
        [sys.executable, "-c", code, str(out)],
        cwd=source,
        env={**os.environ, "PYTHONPATH": str(source / "scripts")},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    return out / done.stderr.splitlines()[-1]


def commit(checkout: Path) -> str:
    """Commit all files. Returns the abbreviated commit."""
    identity = ("-c", "user.name=a", "-c", "user.email=a@example.com")
    for words in (["add", "-A"], [*identity, "commit", "-qm", "change"]):
        subprocess.run(["git", *words], cwd=checkout, check=True)
    shown = ["git", "rev-parse", "--short", "HEAD"]
    return subprocess.run(shown, cwd=checkout, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a copy of the project with its own git history."""
    folder = tmp_path / "checkout"
    for path in tracked():
        copy = folder / path.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    subprocess.run(["git", "init", "-q"], cwd=folder, check=True)
    return folder


def test_the_programs_in_a_checkout_name_its_commit(checkout: Path) -> None:
    made = commit(checkout)
    for module in ("swarmd", "swarmctl", "swarmd.dataplane"):
        shown = subprocess.check_output([sys.executable, "-m", module, "--version"], cwd=checkout)
        assert shown.decode().endswith(f" version {VERSION}, build {made}\n")


def test_the_changelog_begins_with_this_version() -> None:
    headings = re.findall(r"^## (\d\S*)", (ROOT / "CHANGELOG.md").read_text(), re.M)
    assert headings[0] == VERSION


def test_a_wheel_names_its_commit_and_holds_all_files(checkout: Path, tmp_path: Path) -> None:
    first = commit(checkout)
    with zipfile.ZipFile(build("wheel", checkout, tmp_path)) as wheel:
        names = wheel.namelist()
        for package in ("swarmd", "swarmctl"):
            assert f'COMMIT = "{first}"' in wheel.read(f"{package}/__init__.py").decode()
    assert "swarmctl/ssh.py" in names
    page = [str(path.relative_to(ROOT)) for path in tracked() if path.parent.name == "static"]
    assert page and set(page) <= set(names)
    data = {name.partition(".data/data/")[2] for name in names}
    manual = {"share/man/man1/swarm.1", "share/man/man1/swarmctl.1", "share/man/man8/swarmd.8"}
    assert manual | {"lib/systemd/system/swarmd.service"} <= data

    (checkout / "swarmctl/ssh.py").unlink()
    second = commit(checkout)
    with zipfile.ZipFile(build("wheel", checkout, tmp_path)) as wheel:
        assert f'COMMIT = "{second}"' in wheel.read("swarmd/__init__.py").decode()
        assert "swarmctl/ssh.py" not in wheel.namelist()


def test_a_source_archive_can_be_built_and_names_its_commit(checkout: Path, tmp_path: Path) -> None:
    made = commit(checkout)
    archive = build("sdist", checkout, tmp_path)
    subprocess.run(["tar", "-xf", archive], cwd=tmp_path, check=True)
    unpacked = tmp_path / archive.name.removesuffix(".tar.gz")
    with zipfile.ZipFile(build("wheel", unpacked, tmp_path)) as wheel:
        assert f'COMMIT = "{made}"' in wheel.read("swarmd/__init__.py").decode()
    assert 'COMMIT = "dev"' in (checkout / "swarmd/__init__.py").read_text()
