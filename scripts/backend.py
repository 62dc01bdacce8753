"""The build backend: setuptools, which also writes the git commit into what it builds.

`COMMIT` is "dev" in a checkout and in editable installations of it. Wheels and sdists made from a
git checkout name the commit instead; a wheel made from an sdist names the sdist's.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from setuptools import build_meta
from setuptools.build_meta import (
    build_sdist,
    build_wheel,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    get_requires_for_build_wheel,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

__all__ = [
    "BuildPy",
    "Sdist",
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("swarmd", "swarmctl")
UNKNOWN = 'COMMIT = "dev"'


def build_editable(
    wheel_directory: str,
    config_settings: dict[str, str] | None = None,
    metadata_directory: str | None = None,
) -> str:
    """Name the checkout in a .pth file. The default, a finder, delays every start of Python."""
    settings = {"editable_mode": "compat", **(config_settings or {})}
    return build_meta.build_editable(wheel_directory, settings, metadata_directory)


class BuildPy(build_py):
    """Copies the packages for a wheel, or nothing for an editable installation."""

    def run(self) -> None:
        """Copy, then write the commit into the copies."""
        if self.editable_mode:
            super().run()
            return
        # Copies of an earlier build would stay: its commit, and modules that are gone since.
        shutil.rmtree(self.build_lib, ignore_errors=True)
        super().run()
        write_commit(Path(self.build_lib))


class Sdist(sdist):
    """Makes a source archive that can be built again."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        """Copy, with this file, which setuptools leaves out; then write the commit."""
        super().make_release_tree(base_dir, [*files, "scripts/backend.py"])
        write_commit(Path(base_dir))


def write_commit(copies: Path) -> None:
    """Replace `UNKNOWN` in the packages below `copies`, if git knows the commit."""
    sys.path.insert(0, str(ROOT))  # a build has only this file's directory on the path
    from swarmd.base.version import commit_of

    commit = commit_of(ROOT)
    for package in PACKAGES if commit else ():
        path = copies / package / "__init__.py"
        text = path.read_text()
        path.unlink()  # an sdist's copies are hard links to the files of the checkout
        path.write_text(text.replace(UNKNOWN, f'COMMIT = "{commit}"'))
