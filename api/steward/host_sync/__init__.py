"""Keeps the keys of nodes, the shared files and the settings equal on all hosts of a running cluster."""
