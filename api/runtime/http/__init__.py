"""Requests and responses of HTTP as values: conditions, digests, ranges, times."""
