"""A blocking client of Trilith's HTTP APIs and of other S3 stores, for commands, imports and replication."""
