"""Simulates bucket snapshots, bucket history, transactions and restores on the cluster of `chaos.sim.rewrites`."""
