"""The operator API: status, health checks, metrics, users and keys, and checks of policies."""
