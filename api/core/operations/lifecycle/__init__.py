"""Lifecycle: the rules by which objects, versions and uploads expire, and the scan that finds what is due."""
