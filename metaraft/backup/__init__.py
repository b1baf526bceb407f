"""Saves the metadata to a file, and restores members from such a file."""
