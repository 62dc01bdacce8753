# Hourly dumps of the shop's database, in a restic repository; see docs/guide/production.md.
x-backup: &backup
  image: registry.example.com/shop-backup:1
  environment:
    PGHOST: db
    PGDATABASE: shop
    PGUSER: postgres
    RESTIC_REPOSITORY_FILE: /run/secrets/restic_repository
    RESTIC_PASSWORD_FILE: /run/secrets/restic_password
  secrets: [postgres_password, restic_repository, restic_password]
  networks: [shop_default]
  tmpfs: [/var/lib/postgresql/data]  # in the place of the image's volume, which is not needed

services:
  dump:
    <<: *backup
    command: timeout 21600 dump  # a run that hangs would keep all later ones from starting
    deploy:
      mode: replicated-job
      labels: {swarmd.schedule: "@hourly"}

  # For `swarmctl task exec`, so that a restore needs no file or program of any one host.
  tools:
    <<: *backup
    command: sleep infinity
    stop_grace_period: 0s

networks:
  shop_default: {external: true}

secrets:
  postgres_password: {external: true}
  restic_repository: {environment: RESTIC_REPOSITORY}
  restic_password: {environment: RESTIC_PASSWORD}
