"""Decides when a request may start or continue: fair shares for users and buckets under load, and rate limits."""
