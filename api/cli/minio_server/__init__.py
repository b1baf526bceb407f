"""`trilith server`, which takes the command line and the variables of `minio server`."""
