"""Loads the pages that commands will need into the page cache, in parallel threads. It changes no rows.

Commands are applied one after the other, so without this they would also wait for their uncached pages one after the
other.

* For the frequent commands, the keys are computed (`_KEY_FUNCTIONS`). Each member fetches them once for a slice of
  entries, just before it executes the slice. It probes a sample first, and starts threads only if the sample hits an
  uncached page.
* Any other command gets a dry run, which doubles its work. The leader does the dry run before it proposes the command,
  so that later commands can overtake it. A follower does it together with the rest of the slice.
"""

import struct
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import length_hint
from typing import Any

import msgspec
import trio

from cluster.errors import UNDECODABLE
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.commands.chunks import AddHolders, DropGarbage, MarkGarbage, ReleaseChunkReferences, StoredChunk
from metaraft.protocol.commands.lifecycle import ApplyExpiries
from metaraft.protocol.commands.objects import DeleteObject, DeleteObjects, PutObject
from metaraft.protocol.commands.uploads import PutPart
from metaraft.protocol.envelope import DecodedBatch, Envelope
from metaraft.protocol.model import ErasureCoded, Part, Parts, Scheme
from metaraft.rows import cold_pages
from metaraft.rows.cold_pages import ReadTransactionRunner
from metaraft.rows.lookups import decode_name, decode_trash, find_part, rows_with_prefix
from metaraft.rows.overlay import DryRunOverlay
from metaraft.rows.schema import (
    VERSION_HEAD_BYTES,
    Kind,
    Reader,
    TrashRow,
    bucket_name_key,
    chunk_key,
    part_key,
    part_number,
    scheme_bytes,
    space_key,
    stripe_key,
    unreferenced_chunk_key,
    upload_key,
    upload_parts_prefix,
    versions_prefix,
)
from metaraft.rows.thread_reader import ThreadReader
from metaraft.rows.tree import MAX_KEY
from metaraft.state.chunks import ROWS_MAX
from metaraft.state.machine import apply_as_dry_run

PREFETCH_S_MAX = 1.0
"""The time limit for loading a command's database pages by a dry run, after which the command is proposed anyway. This
is half the timeout of a client's attempt."""

CONCURRENT_PREFETCHES_MAX = 48
"""The maximum number of commands for which the leader prefetches pages concurrently. Additional commands are proposed
without prefetching."""

THREADS_MAX = 16
"""The maximum number of threads that prefetch pages for one group of log entries."""

SAMPLE_KEYS = 24
"""About how many keys are sampled to decide whether prefetching their database pages is worthwhile.

If this many evenly spread keys are cached, prefetching is skipped: reading the few uncached pages of the other keys on
demand costs less than looking up all keys in advance.
"""

_OBJECT_WRITES = frozenset({PutObject, DeleteObject, DeleteObjects})

_READ_AHEAD_KEY_BYTES_MAX = VERSION_HEAD_BYTES + KEY_BYTES_MAX + 1  # LMDB raises an error for a much longer key

type _PrefetchJob = bytes | Envelope
"""A unit of prefetching: a key to look up, or a command to execute as a dry run."""


class _CommandTag(msgspec.Struct):
    type: str


class _EnvelopePrefix(msgspec.Struct, array_like=True):
    version: int
    space: int
    key: bytes
    not_after_ms: int
    command: _CommandTag


_decode_start = msgspec.msgpack.Decoder(_EnvelopePrefix).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


def needs_prefetch_dry_run(envelope: bytes) -> bool:
    """Return whether the leader should call `prefetch_command` for an encoded envelope (a command with its request
    metadata). The envelope may be invalid."""
    try:
        return _decode_start(envelope).command.type not in _TAGS_WITH_KEY_FUNCTION
    except UNDECODABLE:
        return False


async def prefetch_command(readers: ReadTransactionRunner, envelope: bytes) -> None:
    """Load the database pages that an encoded command needs, by executing it as a dry run in a thread. The encoded
    command may be invalid.

    Raises lmdb.Error if the database cannot be read.
    """

    def prefetch(rows: Reader) -> None:
        with suppress(*UNDECODABLE):
            _dry_run_command(rows, _decode_envelope(envelope))

    with trio.move_on_after(PREFETCH_S_MAX):
        await readers.read_in_thread(prefetch)


def prefetch_batches(readers: ReadTransactionRunner, batches: Iterable[DecodedBatch]) -> None:
    """Load the pages that the commands in these batches will need. Blocks; call it in a thread.

    Errors are ignored, because the state machine will encounter and report them too.
    """
    waiting: Iterator[_PrefetchJob] = iter(())

    def probe_sample(rows: Reader) -> None:
        nonlocal waiting
        # with fewer than two keys or commands, prefetching saves no time
        if len(jobs := _list_prefetch_jobs(rows, batches)) < 2:
            return
        stride = len(jobs) // SAMPLE_KEYS | 1  # an odd stride samples both version keys and chunk keys, which alternate
        probes, faults = jobs[::stride], cold_pages.count_major_faults()
        for done, job in enumerate(probes, 1):
            _run_prefetch_jobs(rows, (job,))
            if cold_pages.count_major_faults() > faults:
                del jobs[: done * stride : stride]
                waiting = iter(jobs)
                return

    def start_thread() -> threading.Lock:
        (running := threading.Lock()).acquire()
        fetch = partial(_read_ignoring_errors, readers, partial(_run_prefetch_jobs, jobs=waiting))
        trio.lowlevel.start_thread_soon(fetch, lambda _: running.release())
        return running

    _read_ignoring_errors(readers, probe_sample)
    for running in [start_thread() for _ in range(min(length_hint(waiting), THREADS_MAX))]:
        running.acquire()


def _read_ignoring_errors(readers: ReadTransactionRunner, read: Callable[[Reader], None]) -> None:
    with suppress(Exception):
        txn, pages = readers.tree.begin(may_be_cold=True)
        with txn:
            readers.pages.call_and_record_faults(read, ThreadReader(txn, pages))


def _run_prefetch_jobs(rows: Reader, jobs: Iterable[_PrefetchJob]) -> None:
    for job in jobs:
        if isinstance(job, Envelope):
            _dry_run_command(rows, job)
        else:
            rows.first(job, MAX_KEY)


def _dry_run_command(rows: Reader, envelope: Envelope) -> None:
    with suppress(Exception):  # may fail: the command is not validated, and these rows may be older than it assumes
        apply_as_dry_run(overlay := DryRunOverlay(rows, {}), envelope.space, envelope.command)
        for key in overlay.written:
            rows.first(key, MAX_KEY)


def keys_of_object_writes(rows: Reader, batch: DecodedBatch) -> list[bytes]:
    """Return the keys that the batch's puts and deletes of objects will look up, in order."""
    keys: list[bytes] = []
    planning = _KeyLookupContext(rows)
    for envelope in batch.envelopes:
        if (kind := type(envelope.command)) in _OBJECT_WRITES:
            try:  # noqa: SIM105 - `suppress` would cost as much as computing the keys
                keys += _KEY_FUNCTIONS[kind](planning, envelope.space, envelope.command)
            except IndexError, ValueError, struct.error:  # the state machine will refuse this command
                pass
    return sorted([key for key in keys if len(key) <= _READ_AHEAD_KEY_BYTES_MAX])


def _list_prefetch_jobs(rows: Reader, batches: Iterable[DecodedBatch]) -> list[_PrefetchJob]:
    jobs: list[_PrefetchJob] = []
    planning = _KeyLookupContext(rows)
    for batch in batches:
        for envelope in batch.envelopes:
            if (keys_of := _KEY_FUNCTIONS.get(type(envelope.command))) is not None:
                try:  # noqa: SIM105 - `suppress` would cost as much as computing the keys
                    jobs += keys_of(planning, envelope.space, envelope.command)
                except Exception:  # noqa: BLE001, S110 - the state machine will refuse this command
                    pass
            # `has_checked_versions` means that this member proposed the batch, so it has already done the dry run of
            # this command.
            elif not batch.has_checked_versions:
                jobs.append(envelope)
    return jobs


# ---- the keys of the frequent commands


class _KeyLookupContext(dict[str, int]):
    """The context for computing the keys to prefetch: the current rows, and a cache of bucket ids by name.

    A missing bucket has the id 0.
    """

    def __init__(self, rows: Reader) -> None:
        self.rows = rows
        self.trashed: dict[int, Iterator[bytes]] = {}
        """For each space (deduplication namespace), the remaining keys of the chunks that are queued in the trash. It
        omits the keys that earlier commands in the same group of log entries will process."""

    def __missing__(self, name: str) -> int:
        row = self.rows.get(bucket_name_key(name))
        bucket_id = self[name] = 0 if row is None else decode_name(row).bucket_id
        return bucket_id


def _chunk_keys(space: int, scheme: Scheme, chunks: Iterable[StoredChunk]) -> list[bytes]:
    in_key, keys = scheme_bytes(scheme), []
    for chunk in chunks:
        keys.append((stripe_key if chunk.fragments else chunk_key)(space, in_key, chunk.chunk_id))
        for fragment in chunk.fragments:
            keys.append(chunk_key(space, in_key, fragment.fragment_id))  # noqa: PERF401 - most chunks have none
    return keys


def _keys_for_put_object(_: _KeyLookupContext, space: int, command: PutObject) -> list[bytes]:
    keys = _chunk_keys(space, command.body.parts[0].scheme, command.chunks) if type(command.body) is Parts else []
    keys.append(versions_prefix(space, command.bucket_id, command.key.encode()))
    return keys


def _keys_for_put_part(_: _KeyLookupContext, space: int, command: PutPart) -> list[bytes]:
    return [
        upload_key(space, command.bucket_id, command.key.encode(), command.upload_id),
        *(part_key(space, command.upload_id, command.number, kind) for kind in (Kind.PART, Kind.PART_CHUNKS)),
        *_chunk_keys(space, command.part.scheme, command.chunks),
    ]


def _keys_for_deletions(
    planning: _KeyLookupContext, space: int, command: DeleteObject | DeleteObjects | ApplyExpiries
) -> list[bytes]:
    return [versions_prefix(space, planning[command.bucket], key.encode()) for key in command.changed_keys]


def _keys_for_add_holders(_: _KeyLookupContext, space: int, command: AddHolders) -> list[bytes]:
    return _chunk_keys(space, command.scheme, command.chunks)


def _keys_for_chunk_reference_release(
    planning: _KeyLookupContext, space: int, command: ReleaseChunkReferences
) -> list[bytes]:
    keys = planning.trashed.setdefault(space, _trashed_chunk_keys(planning.rows, space))
    return [*islice(keys, min(max(command.limit, 1), ROWS_MAX))]


def _trashed_chunk_keys(rows: Reader, space: int) -> Iterator[bytes]:
    for _, row in rows_with_prefix(rows, space_key(space, Kind.TRASH)):
        for part in _trashed_parts(rows, space, decode_trash(row)):
            key_of = stripe_key if type(part.scheme) is ErasureCoded else chunk_key
            yield from (key_of(space, scheme_bytes(part.scheme), ref.chunk_id) for ref in part.chunks)


def _trashed_parts(rows: Reader, space: int, trash: TrashRow) -> Iterator[Part]:
    yield from trash.parts
    for named in trash.rows:
        stored = (part_number(key) for key, _ in rows_with_prefix(rows, upload_parts_prefix(space, named.upload_id)))
        for number in islice(named.numbers or stored, ROWS_MAX):
            if (part := find_part(rows, space, named.upload_id, number)) is not None:
                yield part


def _keys_for_mark_garbage(planning: _KeyLookupContext, space: int, command: MarkGarbage) -> list[bytes]:
    stop = unreferenced_chunk_key(space, max(command.horizon, 0), b"", b"")
    found = planning.rows.scan(space_key(space, Kind.ZERO) + command.after, stop)
    chunks = space_key(space, Kind.CHUNK)
    return [chunks + key[len(stop) :] for key, _ in islice(found, min(max(command.limit, 1), ROWS_MAX) + 1)]


def _keys_for_drop_garbage(_: _KeyLookupContext, space: int, command: DropGarbage) -> list[bytes]:
    return [chunk_key(space, scheme_bytes(chunk.scheme), chunk.chunk_id) for chunk in command.chunks]


_KEY_FUNCTIONS: dict[type[msgspec.Struct], Callable[[_KeyLookupContext, int, Any], list[bytes]]] = {
    PutObject: _keys_for_put_object,
    PutPart: _keys_for_put_part,
    DeleteObject: _keys_for_deletions,
    DeleteObjects: _keys_for_deletions,
    ApplyExpiries: _keys_for_deletions,
    AddHolders: _keys_for_add_holders,
    ReleaseChunkReferences: _keys_for_chunk_reference_release,
    MarkGarbage: _keys_for_mark_garbage,
    DropGarbage: _keys_for_drop_garbage,
}
"""For each frequent command type, a function that returns the keys of its rows that are probably not cached.

The rows that most commands use stay cached without prefetching.
"""

_TAGS_WITH_KEY_FUNCTION = frozenset(kind.__struct_config__.tag for kind in _KEY_FUNCTIONS)
