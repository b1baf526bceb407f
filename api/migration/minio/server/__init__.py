"""`trilith server`: turns the arguments and variables of `minio server` into a `HostSpec` and settings."""
