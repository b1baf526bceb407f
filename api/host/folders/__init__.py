"""The folders on which a host runs: what is in them, the copies of its small files, and replaced drives.

`cluster/host_files.py` has the table of the small files.
"""
