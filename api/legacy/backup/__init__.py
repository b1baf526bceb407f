"""Stubs for the modules of `api.backup`; see `api.legacy`."""
