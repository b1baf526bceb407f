"""Simulates whether garbage collection frees what is due, in time and without needless work."""
