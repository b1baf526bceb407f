"""A member rebuilds its damaged or copied files from what is whole (`docs/internals/corruption.md`)."""
