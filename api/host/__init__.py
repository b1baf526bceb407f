"""Work on the files of one host: the supervisor that runs its roles, local administration, backup and recovery."""
