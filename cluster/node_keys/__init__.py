"""Decides which peers are trusted: the registry of public keys, its copy on each host, and the connection check."""
