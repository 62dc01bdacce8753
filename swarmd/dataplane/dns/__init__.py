"""The DNS server of containers, and the names that it serves."""
