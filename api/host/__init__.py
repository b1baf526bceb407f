"""Code that works on the files of one host: the supervisor, local administration, backup and recovery."""
