#!/usr/bin/env bash
# Runs a command with the programs of another Debian suite, without installing them.
#
#     scripts/debian.sh trixie pytest tests/wire
#     scripts/debian.sh sid make test
#     ALSO="firewalld ufw" scripts/debian.sh trixie firewall-cmd --help
#
# The suite's packages are unpacked into .run/debian/SUITE at the first call. The command runs in a
# private mount namespace in which /usr is that of the suite, so Python, OpenSSL, nft, iproute2,
# Docker Engine, Podman and the docker CLI are the suite's. The kernel stays the host's. A virtual
# environment with the locked libraries is first on PATH. The command keeps this script's process id.
# ALSO names further packages, which are unpacked apart and are there for this command only.
#
# The script needs root and a Debian host. Remove .run/debian to get newer packages.
set -euo pipefail

PACKAGES=(
  base-files bash coreutils dash diffutils findutils grep gzip hostname libc-bin mawk mount procps
  sed tar util-linux
  busybox-static ca-certificates chromium-headless-shell curl git jq libatomic1 libstdc++6 make openssl
  python3-venv systemd tmux
  conntrack iproute2 iptables nftables
  acl attr restic rsync
  docker.io docker-buildx docker-cli docker-compose
  aardvark-dns catatonit netavark podman
)

if (($# < 2)); then
  echo "usage: $0 SUITE COMMAND [ARGUMENT...]" >&2
  exit 2
fi
suite=$1
shift
project=$(cd "$(dirname "$0")/.." && pwd)
tree=$project/.run/debian/$suite

# unpack TREE PACKAGE...: downloads the packages with all their dependencies from the host's mirror,
# and unpacks them, unless the tree has them already.
unpack() {
  local tree=$1 apt=$1/apt mirror
  shift
  [[ $(cat "$tree/packages" 2>/dev/null) != "$*" ]] || return 0
  mirror=$(apt-get --print-uris update | sed -n "s|^'\(.*/debian\)/dists/.*|\1|p" | sed -n 1p)
  if [[ -z $mirror ]]; then
    echo "$0: apt's sources name no Debian mirror from which to get $suite" >&2
    exit 1
  fi
  rm -rf "$tree"
  mkdir -p "$tree"/usr/{bin,sbin,lib,lib64} "$apt"/{lists/partial,cache/archives/partial,parts}
  for name in bin sbin lib lib64; do ln -s "usr/$name" "$tree/$name"; done
  touch "$apt/status"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >"$apt/list"
  local options=(
    -qq -o Dir::State::lists="$apt/lists" -o Dir::State::status="$apt/status" -o Dir::Cache="$apt/cache"
    -o Dir::Etc::sourcelist="$apt/list" -o Dir::Etc::sourceparts="$apt/parts"
    -o APT::Sandbox::User=root -o Debug::NoLocking=1 -o Acquire::Retries=3
  )
  apt-get "${options[@]}" --error-on=any update
  apt-get "${options[@]}" --yes --download-only --no-install-recommends install "$@"
  for package in "$apt"/cache/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$tree"
  done
  rm -rf "$apt"
  # The packages' installation scripts would make these links.
  ln -sf mawk "$tree/usr/bin/awk"
  ln -sf which.debianutils "$tree/usr/bin/which"
  for name in ip{,6}tables{,-save,-restore}; do ln -sf xtables-nft-multi "$tree/usr/sbin/$name"; done
  echo "$*" >"$tree/packages"
}

# Runs a command in a mount namespace with the suite's /usr. Files that the host's /etc lacks, such
# as Podman's settings, come from the suite. The host's programs cannot load the suite's libraries,
# so /usr is mounted last. In a container, two files of /etc are mounts, which an overlay would hide.
enter=(
  unshare --mount --propagation private sh -ec '
    (
      cd /etc
      mount -t overlay overlay -o "lowerdir=/etc:$0/etc${ALSO:+:$0.also/etc}" /etc
      for file in hosts resolv.conf; do
        if grep -q " /etc/$file " /proc/mounts; then mount --no-canonicalize --bind $file /etc/$file; fi
      done
    )
    if [ "${ALSO:-}" ]; then
      mount -t overlay overlay -o "lowerdir=$0/usr:$0.also/usr" /usr
    else
      mount --bind "$0/usr" /usr
    fi
    exec "$@"' "$tree"
  env VENV="$tree.venv" PYTHON=/usr/bin/python3 SWARMD_TEST_SUITE="$suite"
  PATH="$tree.venv/bin:/usr/sbin:/usr/bin:$project/.run/promtool/usr/bin"
)

mkdir -p "$project/.run/debian"
(
  flock 9 # several tests may ask for the same suite at once
  unpack "$tree" "${PACKAGES[@]}"
  read -ra also <<<"${ALSO:-}"
  ((${#also[@]} == 0)) || unpack "$tree.also" "${also[@]}"
  "${enter[@]}" make --silent --no-print-directory -C "$project" setup
) 9>"$tree.lock" >&2

exec "${enter[@]}" "$@"
