"""The copy engine, which copies the buckets of another store into this cluster. `run.py` plans and runs an import."""
