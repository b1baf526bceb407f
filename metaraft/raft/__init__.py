"""Raft core as a pure step function; the only user of PySyncObj."""

from cluster import import_with

import_with({"cryptography.fernet": None}, "pysyncobj")  # for the library's own connections, which are not used
