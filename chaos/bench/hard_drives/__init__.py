"""Compares `trilith server` with `minio server` on emulated hard drives: `trilith chaos measure hard-drives`."""
