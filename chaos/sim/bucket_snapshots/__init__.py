"""The simulator of snapshots, the window, transactions and restores, on the cluster of `chaos.sim.rewrites`."""
