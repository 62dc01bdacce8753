"""This manager's own place in the Raft group."""
