"""Adds, changes, drains, removes and replaces disks, and gives them to storage classes."""
