name: CI
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
env:
  DEBIAN_FRONTEND: noninteractive
jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120 # about 45 are needed on two cores
    container:
      image: debian:12
      # The tests start Docker Engines in network namespaces. These need a real file system, control
      # groups that they may divide, and a process 1 that collects ended processes.
      options: --privileged --volume /tmp --cgroupns host --init
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends bzip2 ca-certificates git python3
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2 # for Traefik, which Debian lacks
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && .ci/run

  package:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      matrix:
        debian: [12, 13]
    container: debian:${{ matrix.debian }}
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates debhelper git lintian python3-venv
      - uses: actions/checkout@v4
      - run: make deb && lintian --fail-on error dist/*.deb
      - run: apt-get install -y -qq --no-install-recommends ./dist/*.deb && swarmd --version
      - uses: actions/upload-artifact@v4
        with:
          name: swarmd-debian${{ matrix.debian }}
          path: dist/*.deb

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        target: [nightly-simulations, nightly-labs, nightly-suites, chaos]
    container:
      image: debian:12
      options: --privileged --volume /tmp --cgroupns host --init
    steps:
      - run: >-
          apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git python3
          aardvark-dns bindfs bzip2 catatonit docker-registry e2fsprogs mmdebstrap netavark pgbouncer podman postgresql
          gcc golang-go libc6-dev musl-tools nginx qemu-system-x86 systemd-container xz-utils
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # some tests run earlier commits
      - uses: mamba-org/setup-micromamba@v2 # for Traefik, which Debian lacks
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && .ci/run ${{ matrix.target }}
