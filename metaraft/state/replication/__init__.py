"""Replication of buckets to other stores, as far as the state machine takes part in it."""
