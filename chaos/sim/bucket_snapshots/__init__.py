"""Simulates bucket snapshots, bucket history, transactions and restores on the cluster of `chaos.sim.rewrites`.

It does not simulate wrong clocks, object lock or the renaming of a prefix. The tests of the state machine cover these.
"""
