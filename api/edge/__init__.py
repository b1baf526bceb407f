"""The edge: a cache near the readers of a cluster. `api.protocols.origin` has the side of the cluster."""
