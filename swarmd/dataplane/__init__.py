"""The network service `swarmd-net`: overlay networks, names, virtual IPs and the routing mesh."""
