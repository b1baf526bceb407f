"""Encryption of objects at rest. docs/internals/formats.md specifies the format."""
