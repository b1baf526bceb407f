"""The copy engine: it copies the buckets of another store into this cluster. `run.py` plans and runs an import."""
