"""Control loops that bind local volumes to nodes, and that move their data."""
