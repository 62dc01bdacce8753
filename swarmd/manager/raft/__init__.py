"""This manager's Raft member: its driver, its log on disk, its peers, and its place in the group."""
