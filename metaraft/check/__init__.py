"""Checks that the metadata rows are consistent with each other, for `trilith check`."""
