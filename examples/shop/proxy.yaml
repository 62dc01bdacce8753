# Traefik on every manager. An admin deploys this stack; see docs/guide/production.md.
services:
  traefik:
    image: traefik:3.7
    command:
      - --entrypoints.http.address=:80
      - --entrypoints.http.http.redirections.entrypoint.to=https
      - --entrypoints.https.address=:443
      - --entrypoints.https.http.tls=true
      - --providers.file.filename=/etc/traefik/tls.yaml
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=proxy
      - --providers.swarm.refreshseconds=5s
    ports: ["80:80", "443:443"]
    networks: [proxy]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    secrets: [cert.pem, key.pem]
    configs: [{source: tls, target: /etc/traefik/tls.yaml}]
    deploy:
      mode: global
      placement: {constraints: [node.role == manager]}
      labels: {swarmd.socket: viewer}  # through the socket, Traefik can only read

networks:
  proxy: {name: proxy}

secrets:
  cert.pem: {file: cert.pem}
  key.pem: {file: key.pem}

configs:
  tls:
    content: |
      tls:
        certificates:
          - {certFile: /run/secrets/cert.pem, keyFile: /run/secrets/key.pem}
