"""The status of the cluster: its nodes, the replicas of its chunks, and the losses that its layout survives."""
