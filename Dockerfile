# The image `swarm` of Swarm v1: docker run swarm create | manage | join | list.
# See docs/guide/classic.md. BASE is any image with Python 3.11 to 3.13 and pip.
ARG BASE=python:3.13-slim
FROM ${BASE}

COPY requirements/runtime.txt /tmp/
RUN python3 -m pip install --no-cache-dir --require-hashes -r /tmp/runtime.txt && rm /tmp/runtime.txt
COPY . /tmp/source
RUN python3 -m pip install --no-cache-dir --no-deps --no-build-isolation /tmp/source && rm -r /tmp/source

# Your discovery service (https://HOST:PORT/v1), and the PEM text of the CA that signed its
# certificate. With them `swarm create` and token://ID need no options.
ARG DISCOVERY_URL=
ARG DISCOVERY_CA=
RUN mkdir -p /etc/swarm && printf '%s\n' "${DISCOVERY_CA}" > /etc/swarm/discovery-ca.pem
ENV SWARM_DISCOVERY_URL=${DISCOVERY_URL} \
    SSL_CERT_FILE=/etc/swarm/discovery-ca.pem \
    SWARM_HOST=:2375

EXPOSE 2375
ENTRYPOINT ["swarm"]
CMD ["--help"]
