"""Encryption of objects at rest. docs/internals/encryption-format.md specifies the format."""
