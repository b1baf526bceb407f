"""Bucket replication: sends the backlogs of replicated buckets to their targets. It runs in the steward."""
