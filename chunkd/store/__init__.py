"""Stores chunks on one disk, as individual files and in packs."""
