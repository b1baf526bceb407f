"""Full backups: the metadata and all chunks, in a folder or an S3 bucket (docs/internals/formats.md).

All functions block, and run in a command's process with the operator's identity.
"""
