"""The invariants of the Raft simulator, and the reference model against which it checks results."""
