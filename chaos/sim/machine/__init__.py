"""Threads, clocks, random bytes, links and drives that a seed decides. This package knows no role of the product.

The function `install` of each module replaces a part of the standard library, for the rest of the real process.
"""
