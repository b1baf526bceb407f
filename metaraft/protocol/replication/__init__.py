"""Replication of buckets to other stores: its values, commands and queries. Members below level 3 lack them."""
