"""Plans the writes that bring the services of a stack to wanted specs. Pure."""
