"""Stacks: from compose files to the objects of a swarm."""
