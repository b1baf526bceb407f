"""The simulator of snapshots, the history, transactions and restores, on the cluster of `chaos.sim.rewrites`."""
