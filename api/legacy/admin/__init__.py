"""Stubs for the modules of `api.admin`; see `api.legacy`."""
