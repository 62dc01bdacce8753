"""HTTP code that several packages share: a client for engines, raw streams, error responses."""
