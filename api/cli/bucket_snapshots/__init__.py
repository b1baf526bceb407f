"""Commands that manage the snapshots and history of a bucket, and compare a bucket at two points in time."""
