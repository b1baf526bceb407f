"""Client workloads that record their history, and the checks of that history for linearizability and
serializability."""
