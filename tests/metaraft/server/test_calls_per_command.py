"""Limits the Python calls that a command costs the members' event loops. All writes of a cluster share that time."""

import itertools
from collections import Counter
from functools import partial
from unittest.mock import patch

import pytest
import trio

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.uploads import CreateUpload, PutPart
from metaraft.protocol.model import Disk
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.storage.latency import LatencyEstimate
from tests.calls import by_file, counting
from tests.metaraft.cluster import running_members, soon
from tests.metaraft.metadata import COPIES, acks, disk_id, put, put_chunks

CALLS_MAX = {
    1: {
        ("put", 1): 253,
        ("put", 16): 76,
        ("overwrite", 16): 99,
        ("delete", 16): 81,
        ("chunk", 16): 110,
        ("part", 16): 114,
    },
    3: {("put", 1): 830},
}
"""By the number of members, then by the command and the size of its batch. Each limit is about 5 % above the usual
count, which lacks the end of the transaction and the followers' execution."""


def command_of(kind, upload_id, number):
    key = str(number)
    if kind in ("put", "overwrite"):
        return put(key, bytes(100))
    if kind == "delete":
        return DeleteObject("b", key)
    whole = put_chunks(key, [number], acks(1, 2, 3))
    if kind == "chunk":
        return whole
    part = {"number": number % 10_000 + 1, "etag": "", "part": whole.body.parts[0], "chunks": whole.chunks}
    return PutPart(bucket="b", bucket_id=1, key="upload", upload_id=upload_id, **part)


async def commit_all(client, commands):
    async with trio.open_nursery() as nursery:
        for command in commands:
            nursery.start_soon(partial(client.commit, command, deadline=soon()))


async def cheapest_batch(client, kind, batches, calls_max):
    """Timers and split batches only add calls. So batches are repeated until one is within the limit."""
    created, counts = await client.commit(CreateUpload("b", "upload", bytes(8), ""), deadline=soon()), []
    for numbers in itertools.islice(batches, 300):
        if kind in ("overwrite", "delete"):
            await commit_all(client, [put(str(number)) for number in numbers])
            # Neither the flush of these rows nor the start of the next transaction belongs to the counted batch.
            await client.read(ListBuckets(), deadline=soon())
            await client.commit(put("opens a transaction"), deadline=soon())
        with counting("tests.metaraft.cluster.Members._run") as calls:
            await commit_all(client, [command_of(kind, created.upload.upload_id, number) for number in numbers])
        counts.append(calls)
        if calls.total() <= calls_max:
            break
    return min(counts, key=Counter.total)


@pytest.mark.parametrize("members", CALLS_MAX)
async def test_commands_stay_within_their_python_calls(members, monkeypatch):
    monkeypatch.setattr(LatencyEstimate, "is_fast", True)
    monkeypatch.setattr(LatencyEstimate, "has_last_sync_stalled", False)
    numbers = itertools.count()
    async with running_members(members=members) as (_, client):
        disks = [RegisterDisk(Disk(disk_id(one), f"node-{one}", f"zone-{one}", 1)) for one in (1, 2, 3)]
        await commit_all(client, [CreateBucket("b", "", COPIES), *disks])
        for (kind, size), calls_max in CALLS_MAX[members].items():
            batches = itertools.batched(numbers, size, strict=True)
            with patch("tests.steady.STEP_S", 0.0001):  # on a busy machine, each batch would else outlast a timer
                calls = await cheapest_batch(client, kind, batches, size * calls_max)
            found = f"one {kind} of {size} makes {calls.total() / size} calls, and its limit is {calls_max}"
            assert calls.total() <= size * calls_max, f"{found}:\n{by_file(calls)}"
            assert calls.total() > size * calls_max / 2, f"{found}; lower that limit"
