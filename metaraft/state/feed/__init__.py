"""Maintains the change feeds of buckets. Does no I/O (see `metaraft.state.machine`).

Rules:
* `Bucket.feed` is set if and only if the bucket's FEED row has the state `on`. Each change of an object in such a
  bucket writes a CHANGE row in the same transaction. In other buckets, a change neither reads nor writes feed rows.
* A feed contains every change after the revision `floor`. Enabling or disabling the feed raises the floor, so no cursor
  spans a time in which the feed was off. Revisions are never reused, so a cursor of a deleted bucket is not valid in a
  later bucket.
* The cursor of a subscription is never below the floor. If the floor passes the cursor, the subscription records a gap.
* A feed is full only while a blocking subscription has undelivered changes. Its bucket then refuses every change of an
  object, also by a lifecycle rule.
* `Feed.edges` equals the bucket's `edge_responses`. While it is set, changing any setting of the bucket or deleting the
  bucket raises `purged`, which makes the edges evict the bucket's responses.
"""
