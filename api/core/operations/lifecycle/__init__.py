"""Lifecycle: the rules that expire objects, versions and uploads, and the scan that finds what is due to expire."""
