"""swarmd: a Docker-compatible swarm-mode cluster manager."""

VERSION = "0.2.0"
COMMIT = "dev"  # what a wheel was built from: scripts/backend.py replaces it there
