"""Who may use the REST API, and for what."""
