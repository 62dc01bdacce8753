# `make docs` builds the documentation into build/site. It first copies the tracked files to
# build/docs, so that each relative link works in the site as it does in the repository.
site_name: swarmd
docs_dir: build/docs
site_dir: build/site
strict: true
theme:
  name: readthedocs
  highlightjs: false  # It would be loaded from another site.
markdown_extensions:
  - toc:
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on GitHub
  - pymdownx.superfences:
      relaxed_headers: true  # for the word "tested" after the language of a code block
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /docs/decisions/0*.md
  /examples/
  /proto/
  /swarmctl/
  /swarmd/
  /tests/
nav:
  - Overview: README.md
  - All pages: docs/README.md
  - Get started:
      - docs/guide/install.md
      - docs/guide/first-cluster.md
      - docs/guide/firewalls.md
      - docs/guide/production.md
  - Deploy applications:
      - docs/guide/stacks.md
      - docs/guide/services.md
      - docs/guide/volumes.md
      - docs/guide/networks.md
      - docs/guide/jobs.md
      - docs/guide/containers.md
  - Operate a swarm:
      - docs/guide/web-ui.md
      - docs/guide/troubleshooting.md
      - docs/guide/monitoring.md
      - docs/guide/maintenance.md
      - docs/guide/backup-and-recovery.md
      - docs/guide/volume-data.md
      - docs/guide/daemon.md
      - docs/guide/changing-addresses.md
      - docs/guide/classic.md
  - Secure a swarm:
      - docs/guide/access.md
      - docs/guide/tokens-and-certificates.md
      - SECURITY.md
  - Reference:
      - docs/reference/differences.md
      - docs/reference/network-probe.md
      - docs/reference/control-loops.md
      - docs/reference/guarantees.md
      - docs/reference/limits.md
      - docs/reference/errors.md
      - docs/reference/stacks.md
      - docs/reference/task-containers.md
      - docs/reference/recovery.md
      - docs/reference/manager-addresses.md
      - docs/reference/dataplane.md
      - docs/reference/users.md
      - docs/reference/roles.md
      - docs/reference/audit.md
      - docs/reference/audit-gaps.md
      - docs/reference/exec.md
      - docs/reference/schedules.md
      - bench/README.md
      - CHANGELOG.md
  - How Docker Engine behaves:
      - docs/reference/protocol.md
      - docs/reference/connections.md
      - docs/reference/behaviour.md
      - docs/reference/gossip.md
  - Design:
      - ARCHITECTURE.md
      - docs/design/updates.md
      - docs/design/scheduler.md
      - docs/design/node.md
      - docs/design/dataplane.md
      - docs/reference/dataplane.md
      - docs/design/access.md
      - docs/design/volumes.md
      - docs/design/volume-transfers.md
      - docs/design/releases.md
      - docs/reference/moves.md
      - docs/reference/owners.md
      - docs/decisions/README.md
  - Contribute:
      - CONTRIBUTING.md
      - docs/changing.md
      - tests/README.md
