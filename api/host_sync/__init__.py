"""Keeps the registry of keys and the shared files equal on all hosts: the changes, and each host's part in them."""
