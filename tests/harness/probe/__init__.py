"""The network probe: what a container can observe and reach, on Docker Engine and on swarmd.

`shapes` lists the ways in which people connect containers, `site` builds a swarm that runs them
all, and `observations` asks each of them the same questions, with the sockets of `sockets`.
"""
