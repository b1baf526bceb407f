"""Encryption of objects at rest. docs/security.md specifies the format."""
