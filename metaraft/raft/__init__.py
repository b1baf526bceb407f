"""Raft core as a pure step function; the only user of PySyncObj."""
