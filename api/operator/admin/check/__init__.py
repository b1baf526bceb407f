"""Compares the metadata with the disks, and repairs what differs."""
