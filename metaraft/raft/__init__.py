"""The Raft core, written as a step function without I/O. This is the only package that uses PySyncObj."""
