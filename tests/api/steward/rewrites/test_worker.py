"""The steward encrypts and recodes existing objects, over real daemons and the real state machine."""

from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from api.core.kms.object_keys import ObjectKeys
from api.core.kms.service import KeyService
from api.runtime.http.ranges import Span
from api.steward.conversion import BucketConversion
from api.steward.rewrites import free_space, version, worker
from api.steward.rewrites.content import StoredContent
from cluster.errors import Unavailable
from cluster.limits import CHUNK_BYTES, GIB, KIB, MIB
from cluster.sealing import Sealer
from cluster.volumes import Capacity
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands.buckets import CreateBucket, SetBucketEncryption, SetScheme
from metaraft.protocol.commands.objects import CopyObject
from metaraft.protocol.commands.rewrites import EncryptExisting, RecordRewriteError, Rewrite, StagePart
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.slices import Share
from metaraft.rows.rewrites import iter_parts_metadata
from metaraft.rows.schema import Kind
from tests.api.steward.local_steward import delete, once, replicas, rows, steward, stop_daemon
from tests.polling import until
from tests.replicas import replicas_below
from tests.seeded import random_bytes

CODED, COPIES = ErasureCoded(4, 2), Replicated(3)
ENCRYPT = (SetBucketEncryption("bucket", BucketEncryption("s3")), EncryptExisting("bucket"))
RECODE = (SetScheme("bucket", CODED),)


class Bucket:
    """The bucket `bucket` on six disks in three zones, and its steward."""

    def __init__(self, o, collector):
        self.o, self.collector, disks = o, collector, o.disks
        keys = ObjectKeys(KeyService(o.meta, Sealer(bytes(32))))
        self.content = StoredContent(disks.reader, disks.writer, disks.budget, keys, disks.config.timings)
        self.config = replace(disks.config, limits=replace(disks.config.limits, repair_bytes_per_s=100 * GIB))

    async def change(self, *commands):
        """Change the bucket, and queue its versions."""
        for command in commands:
            self.o.meta.state.do(command)
        self.o.do.buckets.clear_bucket_cache()
        conversion = BucketConversion(self.o.meta, self.o.disks.nodes, self.config.timings, lambda: None)
        await conversion.convert_pending_buckets(self.collector.epoch)

    async def rewrite(self):
        """Work as a new steward until nothing more can be done at once."""
        step = worker.rewriting_worker(self.o.meta, self.o.disks.nodes, self.content, self.config, Share(0)).step
        while not await step():
            pass
        assert find_wrong_counters(self.o.meta.state.rows) == WrongCounters()

    async def rewrite_until(self, is_last):
        """Work until a command has been applied, and die then."""
        with trio.CancelScope() as scope:

            async def die(command):
                if is_last(command):
                    scope.cancel()
                    await trio.lowlevel.checkpoint()

            self.o.meta.after = die
            await self.rewrite()
        self.o.meta.after = None
        assert scope.cancelled_caught

    async def collect(self):
        """Delete all garbage. The disks then have only files that are referenced."""
        await until(lambda: not self.o.disks.writer._stragglers and not self.o.disks.writer._late_acks._queue)
        await self.collector.rounds()
        assert all(row.count for row in rows(self.o).values())

    @property
    def progress(self):
        return self.o.meta.state.ask(GetBucket("bucket")).rewriting

    async def schemes(self, key):
        body = (await self.o.find(key)).version.body
        return [head.scheme for head in iter_parts_metadata(self.o.meta.state.rows, 1, body)]

    async def stream(self, key, bucket="bucket"):
        """The content as a GET gets it."""
        objects, call = self.o.do.objects, self.o.call()
        opened = await objects.decrypt_object_key(await self.o.find(key, bucket), key, None, call)
        return objects.open_content(opened.found, Span(0, opened.found.version.size), call, opened.key)

    async def get(self, key, bucket="bucket"):
        content = await self.stream(key, bucket)
        if isinstance(content, bytes):
            return content
        async with content() as pieces:
            return b"".join([bytes(piece) async for piece in pieces])


def files_of(o):
    return replicas_below(Path(o.disks.config.base))


@asynccontextmanager
async def bucket(root):
    async with steward(root, nodes=6, zones="aabbcc") as (o, collector):
        yield Bucket(o, collector), o


@pytest.mark.exhaustive
async def test_all_kinds_of_objects_are_encrypted_and_no_file_or_row_keeps_their_text(tmp_path, monkeypatch):
    monkeypatch.setattr(version, "staged_references_max", lambda _scheme: 1)
    text = b"what nobody else may read. "
    contents = {"empty": b"", "inline": text, "chunk": text * 1000, "two": (text * MIB)[: CHUNK_BYTES + 100]}
    async with bucket(tmp_path) as (b, o):
        for key, data in contents.items():
            await o.put(key, data)
        await o.upload("parts", text * 100, text * 200, b"")
        upload = await o.begin("late")
        part = await o.part(upload, 7, text * 300)
        contents |= {"parts": text * 300, "late": text * 300}
        await b.change(*ENCRYPT)
        await o.complete(upload, part)
        before = {key: (await o.find(key)).version for key in contents}
        await b.change()
        await b.rewrite()
        await b.collect()
        for key, data in contents.items():
            after = (await o.find(key)).version
            assert after.encryption.mode == "s3"
            assert replace(after, body=before[key].body, encryption=None) == before[key]
            assert await b.get(key) == data
        files = [path.read_bytes() for path in files_of(o)]
        assert files
        assert not any(text in data for data in (*files, *(row for _, row in o.meta.state.rows.items())))
        assert (b.progress.left, b.progress.done) == (0, len(contents))


@pytest.mark.exhaustive
async def test_an_encrypted_bucket_changes_to_a_coding_and_back_without_a_key(tmp_path):
    large, parts = random_bytes(CHUNK_BYTES + 5), (random_bytes(MIB), random_bytes(2 * KIB))
    async with bucket(tmp_path) as (b, o):
        await b.change(ENCRYPT[0])
        o.do.buckets.clear_bucket_cache()
        await o.put("large", large)
        await o.upload("parts", *parts)
        b.content._keys = None
        for scheme, files in ((CODED, 3 * 6 + 3), (COPIES, 4 * 3)):
            await b.change(SetScheme("bucket", scheme))
            await b.rewrite()
            await b.collect()
            assert (await b.schemes("large"), await b.schemes("parts")) == ([scheme], [scheme, COPIES])
            assert (await b.get("large"), await b.get("parts")) == (large, b"".join(parts))
            assert replicas(o).total() == files


@pytest.mark.exhaustive
async def test_copies_and_ranges_that_share_chunks_stay_readable_and_share_their_stripes(tmp_path):
    data = random_bytes(3 * MIB)
    async with bucket(tmp_path) as (b, o):
        await o.upload("source", data)
        state, revision = o.meta.state, (await o.find("source")).version.revision
        state.do(CreateBucket("other", "root", COPIES))
        state.do(CopyObject("bucket", "source", "other", "copy"))
        upload = await o.begin("range")
        names = ("bucket", "range", upload.upload_id, 1, "0" * 32, bytes(16), {})
        state.do(CopyPart(*names, "bucket", "source", revision, 100, 2 * MIB))
        state.do(CompleteUpload("bucket", "range", upload.upload_id, 1, (1,), "etag"))
        await b.change(*RECODE)
        await b.rewrite()
        await b.collect()
        assert (await b.get("range"), await b.get("copy", "other")) == (data[100 : 2 * MIB], data)
        assert await b.schemes("range") == await b.schemes("source") == [CODED]
        assert replicas(o).total() == 6 + 3


@pytest.mark.parametrize(
    ("change", "is_lost"), [(ENCRYPT, False), (RECODE, True)], ids=["encrypt-intact", "recode-lost"]
)
@pytest.mark.exhaustive
async def test_the_next_steward_continues_a_draft_unless_its_files_are_gone(tmp_path, change, is_lost):
    parts = [random_bytes(MIB + number) for number in range(3)]
    async with bucket(tmp_path) as (b, o):
        await o.upload("key", *parts)
        await until(lambda: replicas(o).total() == 9)
        old = replicas(o).keys()
        await b.change(*change)
        await b.rewrite_until(lambda command: isinstance(command, StagePart) and command.number == 2)
        assert b.progress.staged_bytes == 2 * MIB + 1
        await until(lambda: not o.disks.budget.lent_bytes)
        for path in files_of(o) if is_lost else ():
            if path.name not in old:
                path.unlink()
        staged = []

        async def note(command):
            staged.extend([command.number] if isinstance(command, StagePart) else [])

        o.meta.after = note
        await b.rewrite()
        assert staged == ([1, 2, 3] if is_lost else [3])
        await b.collect()
        assert await b.get("key") == b"".join(parts)


@pytest.mark.parametrize("command", [StagePart, Rewrite])
@pytest.mark.exhaustive
async def test_an_overwrite_during_a_rewrite_wins(tmp_path, command):
    async with bucket(tmp_path) as (b, o):
        await o.put("key", random_bytes(MIB))
        await b.change(*RECODE)
        o.meta.before = once(command, lambda: o.put("key", b"newer"))
        await b.rewrite()
        await b.collect()
        assert (await b.get("key"), b.progress, rows(o)) == (b"newer", None, {})


@pytest.mark.slow
@pytest.mark.sample(every=2)
@pytest.mark.parametrize("change", [ENCRYPT, RECODE], ids=["encrypt", "recode"])
async def test_a_download_outlasts_the_rewrite_and_the_deletion_of_the_old_files(tmp_path, change):
    parts = [random_bytes(MIB + number) for number in range(3)]
    async with bucket(tmp_path) as (b, o):
        await o.upload("key", *parts)
        found, not_begun = await o.find("key"), await b.stream("key")
        async with (await b.stream("key"))() as download:
            first = bytes(await anext(download))
            download.undo_progress(len(first) - 1000)
            await b.change(*change)
            await b.rewrite()
            await b.collect()
            assert first[:1000] + b"".join([bytes(piece) async for piece in download]) == b"".join(parts)
        async with not_begun() as download:
            assert b"".join([bytes(piece) async for piece in download]) == b"".join(parts)
        heads, _ = await o.do.objects.list_parts(found, 0, 10, o.call())
        assert [head.size for head in heads] == [*map(len, parts)]
        await o.put("key", b"another version")
        await b.collect()
        with pytest.raises(Unavailable, match="deleted while it was read"):
            async with not_begun():
                pass


@pytest.mark.exhaustive
async def test_a_lost_chunk_fails_its_version_alone(tmp_path):
    async with bucket(tmp_path) as (b, o):
        await o.put("a-lost", random_bytes(MIB))
        await until(lambda: replicas(o).total() == 3)
        for path in files_of(o):
            path.unlink()
        await o.put("b-whole", random_bytes(MIB + 1))
        await b.change(*RECODE)
        await b.rewrite()
        assert (b.progress.left, b.progress.failed, b.progress.done, b.progress.obstacle) == (1, 1, 1, "")
        assert b.progress.failure.startswith("a-lost: ")
        o.meta.state.do(RecordRewriteError("bucket", "", 0, "DisksDown", "an obstacle that has gone"))
        await b.rewrite()
        assert (b.progress.failed, b.progress.obstacle) == (1, "")
        await delete(o, "a-lost")
        assert (b.progress.failed, b.progress.failure) == (0, "")


@pytest.mark.slow
async def test_a_bucket_waits_for_its_key_and_for_its_disks(tmp_path):
    async with bucket(tmp_path) as (b, o):
        await o.put("key", random_bytes(MIB))
        await b.change(SetBucketEncryption("bucket", BucketEncryption("kms", "missing")), ENCRYPT[1], *RECODE)
        await b.rewrite()
        assert (b.progress.obstacle.partition(";")[0], b.progress.failed) == ("there is no key 'missing'", 0)
        await stop_daemon(o, 0)
        await b.change(*ENCRYPT)
        await b.rewrite()
        assert b.progress.obstacle == "with 1 disk down, the rewritten data would lack redundancy"
        assert not any(key[0] == Kind.PART for key, _ in o.meta.state.rows.items())
        await o.disks.start(0)
        await until(lambda: len(o.disks.nodes.responding_daemons()) == 6)
        await b.rewrite()
        assert (b.progress.left, b.progress.obstacle, await b.schemes("key")) == (0, "", [CODED])


async def test_a_complete_draft_is_not_swapped_in_while_its_disks_are_down(tmp_path):
    async with bucket(tmp_path) as (b, o):
        await o.put("key", content := random_bytes(MIB))
        await b.change(*RECODE)
        await b.rewrite_until(lambda command: isinstance(command, StagePart))
        assert b.progress.staged_bytes == MIB
        await stop_daemon(o, 5)
        await b.rewrite()
        assert b.progress.obstacle == "with 1 disk down, the rewritten data would lack redundancy"
        assert (await b.schemes("key"), await b.get("key")) == ([COPIES], content)


@pytest.mark.exhaustive
async def test_new_files_are_written_no_faster_than_repair_may_write(tmp_path):
    async with bucket(tmp_path) as (b, o):
        await o.upload("key", *(random_bytes(MIB + number) for number in range(3)))
        await b.change(*RECODE)
        b.config = replace(b.config, limits=replace(b.config.limits, repair_bytes_per_s=3 * MIB))
        began = trio.current_time()
        await b.rewrite()
        assert trio.current_time() - began >= 1, "the third part starts after 3 MiB of fragments"
        assert b.progress.done == 1


@pytest.mark.exhaustive
async def test_a_version_that_would_fill_the_disks_is_left_as_it_is(tmp_path, monkeypatch):
    async with bucket(tmp_path) as (b, o):
        await o.put("fits", random_bytes(MIB))
        await o.put("too-large", random_bytes(2 * MIB))
        await b.change(*RECODE)
        monkeypatch.setattr(free_space, "capacity_of_responding_disks", lambda *_: Capacity(GIB, 4 * MIB, 1))
        await b.rewrite()
        assert (await b.schemes("fits"), await b.schemes("too-large")) == ([CODED], [COPIES])
        assert b.progress.failure.startswith("too-large: rewriting the object needs 3145728 bytes")
