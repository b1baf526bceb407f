"""Stubs for the modules of `api.declarations`; see `api.legacy`."""
