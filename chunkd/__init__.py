"""The chunk daemon: the process that stores the chunks of one disk, and its RPC service."""
