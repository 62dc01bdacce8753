# The shop. The pipeline deploys this stack with release.sh; see docs/guide/production.md.
x-app: &app
  image: registry.example.com/shop:${VERSION:?}
  environment: {PGHOST: db, PGDATABASE: shop, PGUSER: "${DB_USER:?}"}

services:
  web:
    <<: *app
    secrets: [db_password]
    networks: [default, proxy]
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck:
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/health')"]
      interval: 5s
      start_period: 1m
    labels: {swarmd.stop-delay: 30s}  # an old task serves until every Traefik has dropped it
    deploy:
      replicas: 3
      update_config: {order: start-first}
      labels:
        traefik.enable: "true"
        traefik.http.routers.shop.rule: Host(`shop.example.com`)
        traefik.http.services.shop.loadbalancer.server.port: 8000

  migrate:
    <<: *app
    command: python migrate.py
    secrets: [db_password, postgres_password]
    restart: "no"
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:17
    environment: {POSTGRES_DB: shop, POSTGRES_PASSWORD_FILE: /run/secrets/postgres_password}
    secrets: [postgres_password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 5s, start_period: 5m}
    stop_grace_period: 1m

networks:
  proxy: {external: true}

volumes:
  data:

secrets:
  db_password: {environment: DB_PASSWORD}
  postgres_password: {external: true}
