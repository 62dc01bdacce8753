"""Reserves published ports on the host, and serves them to IPv6 clients."""
