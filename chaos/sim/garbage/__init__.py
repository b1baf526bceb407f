"""Simulations that check that garbage collection frees garbage in time, and without needless work."""
