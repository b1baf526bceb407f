"""Bucket snapshots that are read through their aliases."""

import trio

from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot
from metaraft.protocol.queries.buckets import GetBucket
from tests.polling import TIMEOUT_S


async def commit(meta, command):
    return await meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)


async def snapshot(meta, bucket="default", label="s"):
    """Take a snapshot, and return its alias."""
    revision = (await commit(meta, AddSnapshot(bucket, label))).snapshot.revision
    found = await meta.read(GetBucket(bucket), deadline=trio.current_time() + TIMEOUT_S)
    return bucket_alias_for_past_state(found.bucket, Point(revision=revision))
