"""Rows of buckets are cached; changes by other processes are noticed all the same."""

import trio

from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import Replicated
from tests.api.local_operations import LocalOperations
from tests.api.refusals import refusal


async def test_concurrent_writes_find_a_bucket_that_another_process_created_again(o: LocalOperations) -> None:
    await o.put("old", b"1")
    for command in (
        DeleteObject("bucket", "old"),
        DeleteBucket("bucket"),
        CreateBucket("bucket", "root", Replicated(3)),
    ):
        o.meta.state.do(command)
    async with trio.open_nursery() as nursery:
        for number in range(8):
            nursery.start_soon(o.put, f"new-{number}", b"1")
    assert await o.get("new-7") == b"1"


async def test_a_write_to_a_bucket_that_another_process_deleted_is_refused(o: LocalOperations) -> None:
    await o.put("old", b"1")
    for command in (DeleteObject("bucket", "old"), DeleteBucket("bucket")):
        o.meta.state.do(command)
    for _ in range(2):
        await refusal("NoSuchBucket", o.put("new", b"1"))
