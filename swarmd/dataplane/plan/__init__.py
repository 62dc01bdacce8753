"""Computes the wanted devices and rules, and the commands that lead to them. No I/O."""
