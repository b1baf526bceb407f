"""Adds, changes, drains, removes and replaces disks."""
