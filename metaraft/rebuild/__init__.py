"""Builds a database from copies and logs that may be damaged. `repair` and `recovery` choose the sources and use the
result."""
