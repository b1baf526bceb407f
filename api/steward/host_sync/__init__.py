"""Synchronizes the keys of nodes, the shared files and the settings across all hosts of a running cluster."""
