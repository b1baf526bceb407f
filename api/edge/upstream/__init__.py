"""The connections of an edge to the hosts of its origin."""
