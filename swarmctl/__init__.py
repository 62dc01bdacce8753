"""The command line: `docker swarm`, `docker node` and similar commands, over the Engine REST API.

It depends only on that API, not on the daemon's code, so it works with Docker Engine too. Start
reading at `__main__.main`, then `cli`.
"""

__version__ = "0.2.0"
COMMIT = "dev"  # the commit a wheel was built from; scripts/backend.py sets it in the wheel
