"""Blocking client of the HTTP APIs, used by the commands."""
