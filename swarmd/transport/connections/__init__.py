"""What all listeners share: sockets, TLS on memory buffers, and limits for connections."""
