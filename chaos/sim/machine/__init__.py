"""Simulated threads, clocks, randomness, network links and drives, all determined by a seed.

This package does not depend on any role of the product. The `install` function of each module replaces a part of the
standard library for the rest of the real process.
"""
