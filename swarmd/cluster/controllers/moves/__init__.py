"""Control loops that move tasks between nodes: drains and rebalances."""
