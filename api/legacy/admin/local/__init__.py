"""Stubs for the modules of `api.admin.local`; see `api.legacy`."""
