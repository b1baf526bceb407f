"""Checks whether the rows of the metadata agree with each other, for `trilith check`."""
