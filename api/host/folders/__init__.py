"""Manages the folders on which a host runs: their contents, the copies of its configuration and key files, and replaced
drives.

The configuration and key files are called the **small files** here. `cluster/host_files.py` lists them.
"""
