"""Preserves old object versions for the snapshots and the history of a bucket. Does no I/O.

Rules (`metaraft.rows.bucket_snapshots` lists the rows):
* A version **ends** when it is overwritten or deleted. It is **covered** if a snapshot was taken while it existed, or
  if it ended within the history period. The bucket's row has the newest snapshot and that period, so a write decides
  this with one comparison, however many snapshots there are.
* A covered version that ends moves to a PAST row. It keeps its chunk references, and still counts for its storage
  class, its named key and the quotas. So the garbage collector needs no special case for snapshots, and a snapshot
  never holds back the collector's horizon, which would stop it in all buckets.
* A PAST row is converted, rewritten and rewrapped with its bucket. So a snapshot freezes an object's content and
  attributes, but not how it is stored: after a transition, it shows the new storage class. Lifecycle rules,
  replication and the change feed ignore PAST rows.
* Only the module `trimming` deletes a PAST row. It moves the row's chunk references to the trash.
* When rows stop being covered, the revisions at which they ended are added to the bucket's `sweep`, which is the range
  of revisions that trimming still has to examine.
"""
