"""Reads and changes the kernel's devices, rules and tracked connections."""
