"""The metadata member: the process that stores the cluster's metadata and replicates it with Raft."""
