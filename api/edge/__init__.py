"""The edge: a cache near the readers of a cluster, and the origin's side of its protocol."""
