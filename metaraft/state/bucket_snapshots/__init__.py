"""Preserves previous versions for a bucket's snapshots and its history. Pure: see `metaraft.state.machine`.

Rules (docs/internals/bucket-snapshots.md has the reasons, and `metaraft.rows.bucket_snapshots` the rows):
* A version is **covered** if a snapshot was taken while it existed, or if it ended within the history.
* A covered version that ends moves to a PAST row. It keeps its references, and still counts for its storage class, its
  named key and the quotas. So the garbage collector knows nothing of snapshots, and its horizon is never held back.
* Only `trimming` deletes a PAST row, and that sends its references to the trash.
* Whatever uncovers rows adds the revisions at which they ended to the bucket's `sweep`.
"""
