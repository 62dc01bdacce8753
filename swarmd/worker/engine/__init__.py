"""The client of this host's container engine, which executor, networks and volumes share."""
