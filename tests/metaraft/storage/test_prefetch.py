"""Which pages a member fetches before it executes a slice, and in which threads."""

import itertools
import math
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.chunks import AddHolders, DropGarbage, MarkGarbage, ReleaseChunkReferences, StoredChunk
from metaraft.protocol.commands.lifecycle import ApplyExpiries, Expiry, SetLifecycle
from metaraft.protocol.commands.objects import DeleteObject, DeleteObjects, Deletion, SetTags
from metaraft.protocol.commands.uploads import AbortUpload, CreateUpload, PutPart
from metaraft.protocol.envelope import DecodedBatch, Envelope
from metaraft.protocol.model import Parts
from metaraft.protocol.results import Failed
from metaraft.raft.log import Entry
from metaraft.rows import cold_pages
from metaraft.rows.schema import Kind, versions_prefix
from metaraft.state.machine import apply_as_dry_run
from metaraft.storage import prefetch
from metaraft.storage.applier import Applier
from metaraft.storage.prefetch import THREADS_MAX, needs_prefetch_dry_run, prefetch_batches, prefetch_command
from tests.metaraft.databases import new_store
from tests.metaraft.metadata import (
    COPIES,
    START_MS,
    acks,
    batch,
    chunk_id,
    envelope,
    key_of,
    put,
    put_chunks,
    with_bucket,
)
from tests.polling import TIMEOUT_S, until

SCATTERED = {Kind.VERSION, Kind.CHUNK, Kind.STRIPE, Kind.UPLOAD, Kind.PART, Kind.PART_CHUNKS}
"""The kinds of rows of which a command needs a random one. The other rows lie next to those of earlier commands."""


def batch_of(*commands, is_proposed=False):
    return DecodedBatch(0, [Envelope(1, 1, b"", 0, command) for command in commands], None, is_proposed)


def do_prefetched(metadata, command, kinds=SCATTERED):
    """Apply a command, and require that its prefetch has named each scattered row that it changes."""
    assert not needs_prefetch_dry_run(bytes(envelope(command, bytes(16), 0)))
    keys, before = tuple(prefetch._list_prefetch_jobs(metadata.rows, [batch_of(command)])), {*metadata.rows.items()}
    result = metadata.do(command)
    changed = {key for key, _ in before ^ {*metadata.rows.items()} if key[0] in kinds}
    assert changed, result
    assert [key for key in changed if not key.startswith(keys)] == []
    return result


def test_the_rows_of_each_frequent_command_are_known_without_a_dry_run():
    metadata = with_bucket(disks=3)
    written = {key: do_prefetched(metadata, put_chunks(key, [key, key * 2], acks(1, 2))) for key in "abcd"}
    do_prefetched(metadata, put("a"))
    do_prefetched(metadata, AddHolders(COPIES, (StoredChunk(chunk_id("b"), 100, acks(3)),)))
    do_prefetched(metadata, DeleteObject("b", "b"))
    do_prefetched(metadata, DeleteObjects("b", (None, Deletion("c"))))
    rules = metadata.do(SetLifecycle("b", b"rules")).revision
    do_prefetched(metadata, ApplyExpiries("b", rules, (Expiry("current", "d", 0, written["d"].revision),)))
    upload_id = metadata.do(CreateUpload("b", "u", bytes(8), "")).upload.upload_id
    whole = put_chunks("u", ["u"], acks(1, 2))
    part = {"number": 1, "etag": "", "part": whole.body.parts[0], "chunks": whole.chunks}
    do_prefetched(metadata, PutPart(bucket="b", bucket_id=1, key="u", upload_id=upload_id, **part))
    assert not isinstance(metadata.do(AbortUpload("b", "u", upload_id)), Failed)
    at_once = prefetch._list_prefetch_jobs(metadata.rows, [batch_of(ReleaseChunkReferences(9))])
    assert (
        prefetch._list_prefetch_jobs(
            metadata.rows, [batch_of(ReleaseChunkReferences(4)), batch_of(ReleaseChunkReferences(5))]
        )
        == at_once
    )
    assert do_prefetched(metadata, ReleaseChunkReferences(100), {Kind.CHUNK}).references == 9
    metadata.do(put("later"))
    marked = do_prefetched(metadata, MarkGarbage(metadata.machine.revision(), 100))
    assert do_prefetched(metadata, DropGarbage(marked.horizon, marked.chunks)).removed == 9


def test_another_command_is_dry_run_once_and_an_invalid_command_hides_no_other():
    rows, tags = with_bucket().rows, SetTags("b", "a", {})
    assert needs_prefetch_dry_run(bytes(envelope(tags, bytes(16), 0)))
    assert not needs_prefetch_dry_run(b"\xc1")
    assert prefetch._list_prefetch_jobs(rows, [batch_of(tags, is_proposed=True)]) == []
    invalid = replace(put("a"), body=Parts(()))
    assert [type(job) for job in prefetch._list_prefetch_jobs(rows, [batch_of(invalid, tags, put("a"))])] == [
        Envelope,
        bytes,
    ]


@pytest.fixture
def store(tmp_path):
    with closing(new_store(tmp_path / "store")) as opened:
        opened.apply([entry_of(1, CreateBucket("b", "", COPIES), put("a"))])
        yield opened


@pytest.fixture
def readers(store):
    return store.readers


def entry_of(index, *commands):
    envelopes = [envelope(command, key_of(100 * index + at), START_MS) for at, command in enumerate(commands)]
    return Entry(index, 1, batch(START_MS, envelopes))


async def test_each_slice_of_a_cold_database_is_prefetched_once_also_in_an_open_transaction(store, monkeypatch):
    entries = {index: entry_of(index, put(f"{index}-a"), put(f"{index}-b")) for index in (2, 3)}
    journal = SimpleNamespace(entries=lambda start, stop, _: [entries[index] for index in range(start, stop)])
    fetched, executed = [], []
    monkeypatch.setattr(prefetch, "_run_prefetch_jobs", lambda _rows, jobs: fetched.extend(jobs))
    monkeypatch.setattr("metaraft.storage.applier.TRANSACTION_OPEN_S", TIMEOUT_S)
    store.pages.faults_until = math.inf
    applier = Applier(
        journal, store, on_executed=executed.extend, on_applied=lambda: None, linger_s=TIMEOUT_S, readers=store.readers
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(applier.run)
        for index in entries:
            applier.apply_entries_without_delay(index)
            applier.advance_commit_index(index)
            await until(lambda: len(executed) == applier.commit - 1)
        await applier.wait_until_index_applied(3)
        nursery.cancel_scope.cancel()
    assert sorted(fetched) == [versions_prefix(1, 1, key) for key in (b"2-a", b"2-b", b"3-a", b"3-b")]


@pytest.mark.parametrize("is_cold", [False, True])
def test_threads_start_only_for_cold_pages_and_then_wait_at_the_same_time(readers, monkeypatch, is_cold):
    monkeypatch.setattr(cold_pages, "count_major_faults", lambda: len(threads) * is_cold)
    threads, own, together = [], threading.get_ident(), threading.Barrier(THREADS_MAX, timeout=TIMEOUT_S)

    def record_thread(*_):
        is_first = threading.get_ident() not in threads
        threads.append(threading.get_ident())
        if is_first and threading.get_ident() != own:
            together.wait()

    monkeypatch.setattr(prefetch, "apply_as_dry_run", record_thread)
    prefetch_batches(readers, [batch_of(*itertools.repeat(SetTags("b", "a", {}), 100))])
    assert len(threads) == (100 if is_cold else 20)
    assert len({*threads} - {own}) == THREADS_MAX * is_cold
    assert not together.broken


async def test_a_dry_run_reads_the_rows_of_its_command_and_ignores_nonsense(readers, monkeypatch):
    results = []
    monkeypatch.setattr(prefetch, "apply_as_dry_run", lambda *arguments: results.append(apply_as_dry_run(*arguments)))
    for encoded in (b"\xc1", bytes(envelope(SetTags("b", "a", {}), bytes(16), 0))):
        await prefetch_command(readers, encoded)
    assert [result.existed for result in results] == [True]
