"""The operator API: status, health checks, metrics, users, keys, targets, storage classes and edges."""
