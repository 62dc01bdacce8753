"""Diagnostics for `swarmctl network check` and `network inspect --verbose`."""
