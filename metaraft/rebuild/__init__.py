"""Builds a database from copies and logs that may be damaged. `mending` and `recovery` decide which, and for what."""
