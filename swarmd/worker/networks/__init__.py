"""Connects containers to the swarm's networks, through the engine and the network service."""
