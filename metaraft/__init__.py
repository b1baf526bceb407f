"""The metadata member: the process that stores the cluster's metadata and replicates it with Raft."""

import cluster  # noqa: F401 - must be imported before trio, so that trio imports fewer modules
