"""A web page that shows the swarm, and the server between the page and a daemon."""
