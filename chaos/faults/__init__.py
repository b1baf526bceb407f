"""Injects faults into the real processes of a cluster, one kind of fault at a time."""
