"""The register of edges at the origin: tokens, reports, and the evictions that edges follow."""
