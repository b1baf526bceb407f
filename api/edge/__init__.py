"""The edge, a cache that runs near the readers of a cluster. The cluster's side is in `api.protocols.origin`."""
