"""Sends the backlogs of replicated buckets to their targets. The steward runs it."""
