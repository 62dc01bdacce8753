"""Control loops that record the releases of stacks, and judge their outcomes."""
