#!/usr/bin/env bash
# Builds dist/swarmd_*.deb for the Debian release and the architecture of this machine.
#
# The package's version is VERSION+TIME.COMMIT~RELEASE, so that the package of a later commit, and
# that of the same commit for a later release, is an upgrade. The build runs in a copy of the
# sources, because debhelper deletes files such as *.bak in the whole tree.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

if ! type dpkg-buildpackage dh &>/dev/null; then
  echo "$0: install the tools first: apt install debhelper python3-venv" >&2
  exit 1
fi

read -r _ _ version _ commit < <(python3 -B -c 'import swarmd.base.version as v; print(v.version_line("swarmd"))')
seconds=$(date +%s)
if [[ -e .git && $commit != dev && $commit != *-dirty ]]; then
  seconds=$(git -c safe.directory='*' log -1 --format=%ct)
fi
# shellcheck source=/dev/null
release=$(. /etc/os-release && echo "$ID${VERSION_ID:-$VERSION_CODENAME}")

rm -rf build/deb
mkdir -p build/deb/swarmd dist
tar -c --exclude=__pycache__ --exclude=node_modules CHANGELOG.md LICENSE README.md debian docs/man \
  pyproject.toml requirements scripts/backend.py swarmctl swarmd | tar -x -C build/deb/swarmd
(
  cd build/deb/swarmd
  sed -i "s/^COMMIT = \"dev\"/COMMIT = \"$commit\"/" swarmd/__init__.py swarmctl/__init__.py
  cat >debian/changelog <<END
swarmd (${version%,}+$(date -u -d "@$seconds" +%Y%m%d%H%M%S).${commit/-/.}~$release) unstable; urgency=medium

  * Built from commit $commit. CHANGELOG.md lists the changes.

 -- $(sed -n 's/^Maintainer: //p' debian/control)  $(date -R -d "@$seconds")
END
  # Nothing is compiled, so build-essential is not needed.
  dpkg-buildpackage --build=binary --no-sign --ignore-builtin-builddeps
)
rm -f dist/swarmd_*.deb
mv build/deb/swarmd_*.deb dist/
ls dist/swarmd_*.deb
