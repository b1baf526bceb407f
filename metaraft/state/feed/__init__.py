"""Change feeds in the state machine. Pure: see `metaraft.state.machine`.

Rules:
* `Bucket.feed` is set if and only if the bucket's FEED row is `on`. Then each change of one of its objects writes a
  CHANGE row in the same transaction. Otherwise a change reads and writes no row of a feed.
* A feed has every change after its `floor`. Switching it on or off raises the floor, so no cursor spans a time in which
  it was off. Revisions are never reused, so no cursor of a deleted bucket is valid in a later one.
* The cursor of a subscription is never below the floor. If the floor passes it, the subscription gets a gap.
* A feed is full only while a subscription that blocks has undelivered changes.
* `Feed.edges` is the bucket's `edge_responses`. While it is set, a change of any setting of the bucket, and the
  bucket's deletion, raise `purged`.
"""
