"""Reads the rows of a bucket's snapshots and history, which `metaraft.state.bucket_snapshots` writes.

A version **ends** when it is overwritten or deleted. Each key starts with the kind, the space and the bucket id:

| kind | rest of the key | value |
|---|---|---|
| PAST | as VERSION | the `Version`, with the revision at which it `ended` |
| `PREVIOUS` | as VERSION, then a revision | `PreviousAttributes`: the tags, ACL and lock before that revision |
| `PREVIOUS` | the same, for the version 0 | `HeadRevisions`: the current and null version before that revision |
| ENDED | revision | the key of the PAST row or `PREVIOUS` row that this revision wrote |
| ENDED | revision, `0x00` | the key of the `PREVIOUS` row with `HeadRevisions` that this revision wrote |
| SNAPSHOT | revision | `Snapshot` |
| LABEL | label | the revision of the snapshot |
| KEPT | | `Usage` of all PAST rows, unless it is 0 |
| KEPT | two revisions | `Usage` of the PAST rows with this newest and this oldest snapshot, unless it is 0 |
| TICK | an era's revision, a time | the revision before the first change of the bucket at that time |
| TIMELINE | | `Timeline`, while the bucket has a schedule, a history or any of the other rows |
"""
