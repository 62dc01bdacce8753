"""A web UI that shows the swarm, and the server between the web UI and a daemon."""
