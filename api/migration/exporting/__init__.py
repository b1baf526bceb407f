"""`trilith export s3`: brings another S3 store up to the state of this cluster, with the engine of
`api.migration.importing`.

As in that engine, the `source` is the store that is read, which is this cluster here.
"""
