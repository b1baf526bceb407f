"""Simulations that check that garbage collection frees garbage in time, and without needless work.

They are fixed scenarios with deadlines, because under random faults a late deletion cannot be distinguished from a
timely one.
"""
