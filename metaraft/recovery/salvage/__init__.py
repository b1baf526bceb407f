"""Builds a consistent database from copies that are all damaged.

A **gap** is a range of keys whose rows are unknown. Outside the gaps, a row exists if and only if the cluster had it. A
row inside a gap is **doubtful**: the cluster had it once, but may have changed or deleted it since.

1. Each copy is read without LMDB (`pages`, `trees`). A member's database file counts as two copies, one for each of
   LMDB's headers. A gap extends from one verified row to the next, because the key of a damaged row may be wrong too. A
   row with one flipped bit is corrected with its checksum, and is doubtful.
2. The copies are merged (`merge`). If the merged rows match the set hash, nothing is lost.
3. The log is replayed (`replay`), up to the first entry that is missing from all journals and mirrors. A lost entry may
   have changed any row, such as a policy, so no later state could be trusted. The state before it is one that the
   cluster really had.
4. The rows are made consistent (`repair`, `rules`). Indexes, reference counts and usage are recomputed. If the row of a
   chunk is lost, the files on the disks show where its replicas are.

A salvage needs free space for three copies of the metadata. It keeps only the gaps, the buckets and the IAM entities in
memory.
"""
