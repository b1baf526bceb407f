"""The process of an edge: its ports, its health checks and its metrics."""
