"""This manager's Raft member: its driver, log, peers and place in the group."""
