"""Rewrites: the steward stores the content of a version anew, and one command swaps it in. Pure.

Rules:
* `Convert` queues the versions that need new files to reach their goal (`metaraft.protocol.rewriting.goals`).
* The new parts collect in a **draft**, a bounded number of references at a time. A draft has the rows of a completed
  upload, and its references count like any others. So repair keeps its chunks, and garbage collection spares them.
* A draft belongs to a REWRITE row, and that row to a version. Whatever removes one of them sends the draft to the
  trash, so no failure of a steward leaks space.
* `Rewrite` gives the version the draft's parts, and sends the old parts to the trash unless a copy shares them.
  Revision, ETag, digests, date, tags, ACL and lock stay. Usage, quotas, the feed and replication see no change.
* A draft that does not encrypt must repeat the version's references exactly. So it cannot change the content, and the
  seals of an encrypted version stay valid.
"""
