"""The volumes of this node, and the transfer of their data."""
