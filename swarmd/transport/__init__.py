"""How bytes travel between programs: connections with TLS, HTTP and gRPC."""
