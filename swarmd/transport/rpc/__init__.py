"""Calls between nodes: the server on port 2377, and the client. Start at `server` and `client`."""

from __future__ import annotations

import os

# gRPC's C library reads these variables when it is imported.
# It would write to standard error, past our logging.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
# It would stop its threads around each fork, and restart them in the child. Our children only exec.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
