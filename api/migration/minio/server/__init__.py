"""Implements `trilith server`, which converts the arguments and variables of `minio server` into a `HostSpec` and
settings."""
