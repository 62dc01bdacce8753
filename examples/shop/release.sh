#!/bin/sh
# Builds, pushes and deploys one version of the shop: ./release.sh VERSION
# The pipeline sets REGISTRY_USER, REGISTRY_PASSWORD, DB_USER and DB_PASSWORD.
set -eu
export VERSION="$1"
image="registry.example.com/shop:$VERSION"

printenv REGISTRY_PASSWORD | docker login --username "$REGISTRY_USER" --password-stdin registry.example.com
docker build --quiet --tag "$image" app
docker push --quiet "$image"
swarmctl --context production stack deploy --atomic --with-registry-auth --wait-timeout 10m \
  --message "version $VERSION" shop
