"""Reads the surviving metadata of a lost cluster, and writes its newest state as a backup file."""
