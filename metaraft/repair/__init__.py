"""Rebuilds a member's damaged or copied files from the parts that are intact
(`docs/internals/metadata-integrity.md`)."""
