"""Control loops for node certificates, root certificates, network keys, roles and removed nodes."""
