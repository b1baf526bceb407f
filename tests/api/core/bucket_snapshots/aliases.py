"""Bucket snapshots that are read through their aliases."""

import trio

from metaraft.protocol.bucket_snapshots import Point, alias_of
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot
from metaraft.protocol.queries.buckets import GetBucket
from tests.polling import TIMEOUT_S


async def commit(meta, command):
    return await meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)


async def snapshot(meta, bucket="default", label="s"):
    """Take a snapshot, and return its alias."""
    revision = (await commit(meta, AddSnapshot(bucket, label))).snapshot.revision
    found = await meta.read(GetBucket(bucket), deadline=trio.current_time() + TIMEOUT_S)
    return alias_of(found.bucket, Point(revision=revision))
