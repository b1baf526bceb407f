"""Deleting a bucket with uploads in progress, for any number of uploads."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.operations import buckets
from api.core.operations.buckets import Buckets
from cluster.errors import Refused, Unavailable
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload
from metaraft.protocol.model import Inline, Replicated
from metaraft.protocol.queries.uploads import ListUploads, UploadsFound
from metaraft.protocol.results import Result
from metaraft.state.buckets import UPLOADS_ABORTED_MAX
from tests.api.local_metadata import FakeMetadata
from tests.api.refusals import raises_code
from tests.api.whole_cluster import running_cluster

SCHEME = Replicated(3)


def call(idempotency: str | None = None) -> Call:
    """A call of root with a long deadline."""
    return Call(Principal("root", "root"), trio.current_time() + 60, "", idempotency)


@dataclass
class Filled:
    """Metadata with the bucket `spare`."""

    meta: Metadata
    buckets: Buckets

    async def do(self, *commands: Command) -> list[Result]:
        """Commit commands in order."""
        return [await self.meta.commit(command, deadline=trio.current_time() + 60) for command in commands]

    async def uploads(self) -> Sequence[str]:
        """Keys of the first uploads."""
        found = await self.meta.read(ListUploads("spare"), deadline=trio.current_time() + 60)
        assert isinstance(found, UploadsFound)
        return [upload.key for upload in found.uploads]


def begin(key: str) -> CreateUpload:
    """The command that creates an upload."""
    return CreateUpload("spare", key, b"8 bytes.", "text/plain")


@asynccontextmanager
async def filled() -> AsyncIterator[Filled]:
    """A cluster with three uploads in the bucket."""
    async with running_cluster(chunkds=1) as cluster:
        made = Filled(cluster.apps.meta, cluster.apps.operations.buckets)
        await made.do(CreateBucket("spare", "root", SCHEME), begin("a"), begin("a"), begin("b"))
        yield made


async def test_a_bucket_with_only_uploads_is_deleted_with_them() -> None:
    async with filled() as made:
        with raises_code(Refused, "BucketNotEmpty"):
            await made.buckets.delete("spare", call())
        assert await made.uploads() == ["a", "a", "b"]
        for _ in range(2):  # a client that lost the response retries
            await made.buckets.delete("spare", call("an SDK's call"), with_uploads=True)
        await made.do(CreateBucket("spare", "root", SCHEME))
        assert await made.uploads() == []


@pytest.mark.exhaustive
async def test_a_refused_deletion_keeps_the_uploads() -> None:
    async with filled() as made:
        await made.do(PutObject("spare", 2, "k", 1, "e", "text/plain", Inline(b"x")))
        with raises_code(Refused, "BucketNotEmpty"):
            await made.buckets.delete("spare", call(), with_uploads=True)
        assert await made.uploads() == ["a", "a", "b"]


@pytest.mark.exhaustive
async def test_more_uploads_than_one_command_can_abort_are_aborted_first() -> None:
    meta = FakeMetadata()
    made = Filled(meta, Buckets(meta, SCHEME, trio.current_time))
    keys = [f"{number:05}" for number in range(UPLOADS_ABORTED_MAX * 2 + 1)]
    await made.do(CreateBucket("spare", "root", SCHEME), *map(begin, keys))
    await made.buckets.delete("spare", call(), with_uploads=True)
    aborts = sum(isinstance(command, AbortUpload) for command in meta.commits)
    assert UPLOADS_ABORTED_MAX < aborts < len(keys)
    with pytest.raises(Refused):
        await made.uploads()


async def test_the_time_to_abort_uploads_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buckets, "ABORT_UPLOADS_S", 0.0)
    meta = FakeMetadata()
    made = Filled(meta, Buckets(meta, SCHEME, trio.current_time))
    await made.do(CreateBucket("spare", "root", SCHEME), *(begin(str(n)) for n in range(UPLOADS_ABORTED_MAX + 1)))
    with pytest.raises(Unavailable, match="try again"):
        await made.buckets.delete("spare", call(), with_uploads=True)
