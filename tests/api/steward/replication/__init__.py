"""Tests of the replication of buckets."""
