"""Finds what runs on each host, and removes a host."""
