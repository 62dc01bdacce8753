"""This manager's audit log."""
