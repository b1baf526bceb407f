"""Implements `trilith export s3`, which updates another S3 store to match this cluster.

The export reuses the copy engine in `api.migration.importing`. That engine calls the store that it reads the `source`,
so in an export the source is this cluster.
"""
