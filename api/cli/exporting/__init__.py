"""`trilith export s3`."""
