"""Reads what is left of the metadata of a lost cluster, and makes a backup file of its newest state."""
