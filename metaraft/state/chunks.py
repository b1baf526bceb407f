"""Chunk rows: reference counts, holders, and the marking of garbage. Pure: see `metaraft.state.machine`.

These rules decide which replicas may be deleted. The chunk daemons enforce the other half with their `seen` revisions.
* A new reference to a chunk needs acknowledgements of the same request from W registered disks. No acknowledgement may
  have a `seen` below the horizon. Otherwise the command is refused with PutAgain, and has no effect.
* From level 3 on, these disks must also survive the loss of a zone (`metaraft.protocol.zones`). So must the holders of
  the chunks that a copy shares, and the disks that keep a chunk when a surplus replica is dropped.
* The disks of the request are added to the row's holders. If the chunk is marked as garbage, these disks replace the
  holders instead, because the old holders may already have deleted their replicas. Holders that are not registered are
  dropped (`metaraft.state.disks`).
* A count rises in the command that adds the reference, and falls later (`metaraft.state.trash`). A chunk whose count
  falls to 0 keeps its row and gets a ZERO row, which sorts by the revision of that moment. `mark_garbage` with horizon
  z marks chunks with `zero_since < z` and raises the horizon to z in the same transaction.
* One command moves references from the row of one scheme to the row of another, together with the holders
  (`move_references`). So each disk that the new row gains was a holder before, and has not been asked to delete the
  chunk.
* A disk has one file for a chunk id under all schemes. So a chunk must not be deleted from a disk that is a holder in
  the row of another scheme, unless that row is garbage too.
* Every `mark_garbage` reports a garbage chunk until its last holder is dropped, which deletes the row. So if the
  steward fails to delete a chunk, the next `mark_garbage` reports the chunk again.
* `DropSurplus` removes a holder only while the disks that keep the chunk are holders themselves. The removed replica
  becomes an orphan, which the disk deletes under the horizon like any other orphan (`api.steward.orphans`).
* `DropHolder` carries the horizon under which the disk deleted the chunk. The command has an effect only if the chunk
  has not been referenced since that horizon. A later reference came with newer acknowledgements, so the disks have kept
  their replicas or received them again. If the count has fallen to 0 again since then, `zero_since` is at or above that
  horizon, so the command still has no effect.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import NamedTuple

import msgspec

from cluster.limits import CHUNK_BYTES
from metaraft.protocol.base import Done
from metaraft.protocol.commands.chunks import (
    AddHolders,
    DropHolder,
    DropSurplus,
    MarkGarbage,
    StoredChunk,
    SurplusReplica,
)
from metaraft.protocol.model import COPIES_MAX, Bucket, Chunk, Part, Replicated, Scheme
from metaraft.protocol.results import Failed, GarbageChunk, GarbageMarked, Result, refused
from metaraft.protocol.zones import ZONES_LEVEL
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import chunk_schemes
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    Kind,
    chunk_key,
    parse_scheme,
    scheme_bytes,
    space_key,
    zero_key,
)
from metaraft.state.counters import Counters

ROWS_MAX = 1000
"""References, holders or garbage chunks that one command may change, which bounds the time to apply it."""

SHARED_CHECKED_MAX = 4096
"""References of a copy whose holders are checked (chosen): 32 GiB in full chunks. S3 copies at most 5 GiB at once."""

_ALWAYS_REVISED_LEVEL = 2
"""From this feature level on, `mark_garbage` always raises the revision."""

_ZERO_HEAD_BYTES = len(zero_key(0, 0, b"", b""))
_decode_chunk = msgspec.msgpack.Decoder(Chunk).decode


class ChunkChange(NamedTuple):
    """A chunk row before and after the references of a command are added."""

    key: bytes
    scheme: bytes
    chunk_id: bytes
    before: Chunk | None
    after: Chunk


def _read(counters: Counters, key: bytes) -> Chunk | None:
    row = counters.rows.get(key)
    return None if row is None else _decode_chunk(row)


# ---- adding and removing references


def check_new(
    counters: Counters, space: int, scheme: Scheme, parts: Iterable[Part], stored: Iterable[StoredChunk]
) -> list[ChunkChange] | Failed:
    """The changes to chunk rows for the references of a new body, or the refusal. Writes nothing.

    The chunks may have been stored before the bucket got its present `scheme`; from level 2 on that is accepted.
    """
    parts = tuple(parts)
    if counters.state.level >= 2 and parts:
        scheme = parts[0].scheme
        if not isinstance(scheme, Replicated) or not 0 < scheme.n <= COPIES_MAX:
            return refused("BadBody", f"there are no chunks of {scheme}")
    by_id = {chunk.chunk_id: chunk for chunk in stored}
    key_scheme = scheme_bytes(scheme)
    counts: Counter[bytes] = Counter()
    for part in parts:
        if part.scheme != scheme:
            return refused("BadBody", f"a part is stored as {part.scheme}; the bucket keeps {scheme}")
        for ref in part.chunks:
            chunk = by_id.get(ref.chunk_id)
            if chunk is None or chunk.size != ref.chunk_bytes:
                return refused("BadBody", f"no acknowledgement of chunk {ref.chunk_id.hex()} came with its reference")
            counts[ref.chunk_id] += 1
    changes = []
    for chunk_id, count in counts.items():
        change = _reference(counters, space, scheme, key_scheme, by_id[chunk_id], count)
        if isinstance(change, Failed):
            return change
        changes.append(change)
    return changes


def _reference(
    counters: Counters, space: int, scheme: Scheme, key_scheme: bytes, stored: StoredChunk, count: int
) -> ChunkChange | Failed:
    chunk_id = stored.chunk_id
    if len(chunk_id) != CHUNK_ID_BYTES or not 0 < stored.size <= CHUNK_BYTES:
        message = f"a chunk has an id of {CHUNK_ID_BYTES} bytes and 1 to {CHUNK_BYTES} bytes, not {stored.size}"
        return refused("BadBody", message)
    horizon = counters.horizon(space)
    acknowledged: list[bytes] = []
    for ack in stored.acks:
        if ack.seen < horizon:
            message = f"chunk {chunk_id.hex()} was acknowledged at revision {ack.seen}; the horizon is {horizon}"
            return Failed("unavailable", "PutAgain", message)
        if ack.disk_id not in acknowledged and counters.registered(ack.disk_id):
            acknowledged.append(ack.disk_id)
    if len(acknowledged) < scheme.write_quorum:
        message = f"chunk {chunk_id.hex()} is on {len(acknowledged)} registered disks; {scheme.write_quorum} are needed"
        return Failed("unavailable", "PutAgain", message)
    if not _is_durable(counters, scheme, acknowledged):
        return Failed("unavailable", "PutAgain", f"chunk {chunk_id.hex()} was acknowledged in only one zone")
    key = chunk_key(space, key_scheme, chunk_id)
    before = _read(counters, key)
    if before is None:
        return ChunkChange(key, key_scheme, chunk_id, None, Chunk(stored.size, count, None, tuple(acknowledged)))
    if before.size != stored.size:
        return refused("BadBody", f"chunk {chunk_id.hex()} has {before.size} bytes, not {stored.size}")
    kept = () if before.garbage else _registered(counters, before.holders)
    holders = kept + tuple(disk for disk in acknowledged if disk not in kept)
    return ChunkChange(key, key_scheme, chunk_id, before, Chunk(before.size, before.count + count, None, holders))


def _is_durable(counters: Counters, scheme: Scheme, holders: Iterable[bytes]) -> bool:
    return counters.state.level < ZONES_LEVEL or counters.zones.is_durable(scheme, holders)


def check_shared(counters: Counters, bucket: Bucket, parts: Iterable[Part]) -> Failed | None:
    """The refusal NotDurable if a copy in `bucket` must not share the chunks of these parts, because the loss of one
    zone would destroy it. The caller then stores the bytes anew.

    Only the first `SHARED_CHECKED_MAX` references are checked, which bounds the time to apply the command.
    """
    if counters.state.level < ZONES_LEVEL or bucket.scheme.disks == 1:
        return None
    references = ((scheme_bytes(part.scheme), ref.chunk_id) for part in parts for ref in part.chunks)
    for scheme, chunk_id in islice(references, SHARED_CHECKED_MAX):
        chunk = _read(counters, chunk_key(bucket.space, scheme, chunk_id))
        assert chunk is not None, "a version's chunks have rows"
        if not counters.zones.survives(chunk.holders):
            return refused("NotDurable", f"chunk {chunk_id.hex()} of the source would not survive the loss of a zone")
    return None


def check_copy(counters: Counters, space: int, parts: Iterable[Part]) -> list[ChunkChange]:
    """The changes to chunk rows for one more reference to each chunk of existing parts. Writes nothing."""
    changes = []
    for (scheme, chunk_id), count in count_references(parts).items():
        key = chunk_key(space, scheme, chunk_id)
        before = _read(counters, key)
        assert before is not None, "a version's chunks have rows"
        assert before.count > 0, "a version's chunks are referenced"
        after = msgspec.structs.replace(before, count=before.count + count)
        changes.append(ChunkChange(key, scheme, chunk_id, before, after))
    return changes


def write_references(counters: Counters, space: int, changes: Iterable[ChunkChange]) -> None:
    """Write the changes that `check_new` or `check_copy` returned in the same command."""
    rows = counters.rows
    for change in changes:
        before = change.before
        if before is None:
            rows.insert(change.key, encode_row(change.after))
            continue
        rows.put(change.key, encode_row(change.after))
        if before.zero_since is not None:
            rows.delete(zero_key(space, before.zero_since, change.scheme, change.chunk_id))


def count_references(parts: Iterable[Part]) -> Counter[tuple[bytes, bytes]]:
    """Number of references by (scheme, chunk id)."""
    counts: Counter[tuple[bytes, bytes]] = Counter()
    for part in parts:
        scheme = scheme_bytes(part.scheme)
        for ref in part.chunks:
            counts[scheme, ref.chunk_id] += 1
    return counts


def remove_references(counters: Counters, space: int, revision: int, counts: Mapping[tuple[bytes, bytes], int]) -> None:
    """Remove references, counted by (scheme, chunk id). A chunk that loses its last reference may be marked as garbage
    once the horizon is above `revision`."""
    for (scheme, chunk_id), count in counts.items():
        key = chunk_key(space, scheme, chunk_id)
        chunk = _read(counters, key)
        assert chunk is not None, "a chunk in the trash has a row"
        assert chunk.count >= count, "a reference is removed once"
        if chunk.count > count:
            counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, count=chunk.count - count)))
        else:
            counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, count=0, zero_since=revision)))
            counters.rows.insert(zero_key(space, revision, scheme, chunk_id), b"")


def move_references(
    counters: Counters, space: int, revision: int, counts: Mapping[tuple[bytes, bytes], int], scheme: Scheme
) -> bool:
    """Move references, counted by (scheme, chunk id), to `scheme`. Returns whether any chunk has fewer replicas than
    `scheme` requires.

    The replicas stay on their disks. The holders of the old row are added to the holders of the new row, or replace
    them if the new row is marked as garbage. The old row changes as if its references had been deleted.
    """
    key_scheme = scheme_bytes(scheme)
    lacking = False
    for (old_scheme, chunk_id), count in counts.items():
        old = _read(counters, chunk_key(space, old_scheme, chunk_id))
        assert old is not None, "a version's chunks have rows"
        assert old.count >= count, "a version's chunks are referenced"
        key = chunk_key(space, key_scheme, chunk_id)
        before = _read(counters, key)
        kept = () if before is None or before.garbage else before.holders
        holders = kept + tuple(disk for disk in old.holders if disk not in kept)
        after = Chunk(old.size, count + (0 if before is None else before.count), None, holders)
        write_references(counters, space, (ChunkChange(key, key_scheme, chunk_id, before, after),))
        lacking |= len(_registered(counters, holders)) < scheme.disks
    remove_references(counters, space, revision, counts)
    return lacking


# ---- holders


def _registered(counters: Counters, holders: tuple[bytes, ...]) -> tuple[bytes, ...]:
    return tuple(disk for disk in holders if counters.registered(disk))


def _invalid_chunks(scheme: Scheme, chunk_ids: Iterable[bytes]) -> Failed | None:
    if not isinstance(scheme, Replicated) or not 0 < scheme.n <= 255:
        return refused("InvalidScheme", f"there are no chunks of {scheme}")
    for chunk_id in chunk_ids:
        if len(chunk_id) != CHUNK_ID_BYTES:
            return refused("BadCommand", f"a chunk id has {CHUNK_ID_BYTES} bytes, not {len(chunk_id)}")
    return None


def add_holders(counters: Counters, space: int, command: AddHolders) -> Result:
    """Add the disks of late acknowledgements to chunk rows. Ignores acknowledgements below the horizon, and chunks
    without a row."""
    if len(command.chunks) > ROWS_MAX:
        return refused("BadCommand", f"at most {ROWS_MAX} chunks in one command, not {len(command.chunks)}")
    invalid = _invalid_chunks(command.scheme, (chunk.chunk_id for chunk in command.chunks))
    if invalid is not None:
        return invalid
    scheme = scheme_bytes(command.scheme)
    horizon = counters.horizon(space)
    changed = False
    for stored in command.chunks:
        key = chunk_key(space, scheme, stored.chunk_id)
        chunk = _read(counters, key)
        if chunk is None:
            continue
        holders = list(_registered(counters, chunk.holders))
        for ack in stored.acks:
            if ack.seen >= horizon and ack.disk_id not in holders and counters.registered(ack.disk_id):
                holders.append(ack.disk_id)
        if tuple(holders) != chunk.holders:
            counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=tuple(holders))))
            changed = True
    return Done(counters.revise(space) if changed else counters.revision(space))


def drop_surplus(counters: Counters, space: int, command: DropSurplus) -> Result:
    """Remove disks from the holders of chunks that other disks keep."""
    if len(command.replicas) > ROWS_MAX:
        return refused("BadCommand", f"at most {ROWS_MAX} replicas in one command, not {len(command.replicas)}")
    invalid = _invalid_chunks(command.scheme, (replica.chunk_id for replica in command.replicas))
    if invalid is not None:
        return invalid
    scheme = scheme_bytes(command.scheme)
    changed = False
    for replica in command.replicas:
        key = chunk_key(space, scheme, replica.chunk_id)
        chunk = _read(counters, key)
        if chunk is None or not _is_surplus(counters, command.scheme, chunk, replica):
            continue
        holders = tuple(disk for disk in chunk.holders if disk != replica.disk_id)
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=holders)))
        changed = True
    return Done(counters.revise(space) if changed else counters.revision(space))


def _is_surplus(counters: Counters, scheme: Scheme, chunk: Chunk, replica: SurplusReplica) -> bool:
    if chunk.garbage or replica.disk_id not in chunk.holders or replica.disk_id in replica.kept or not replica.kept:
        return False
    return {*replica.kept} <= {*_registered(counters, chunk.holders)} and _is_durable(counters, scheme, replica.kept)


def drop_holder(counters: Counters, space: int, command: DropHolder) -> Result:
    """Remove a disk from a chunk row. The last holder is kept; if the chunk is garbage, the row is deleted instead."""
    invalid = _invalid_chunks(command.scheme, (command.chunk_id,))
    if invalid is not None:
        return invalid
    scheme = scheme_bytes(command.scheme)
    key = chunk_key(space, scheme, command.chunk_id)
    chunk = _read(counters, key)
    unchanged = Done(counters.revision(space))
    if chunk is None or command.disk_id not in chunk.holders:
        return unchanged
    if command.horizon is not None and not _is_garbage_since(chunk, command.horizon):
        return unchanged
    holders = tuple(disk for disk in chunk.holders if disk != command.disk_id)
    if not holders and not chunk.garbage:
        return unchanged
    if holders:
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=holders)))
    else:
        _remove(counters, space, scheme, command.chunk_id, chunk)
    return Done(counters.revise(space))


def _is_garbage_since(chunk: Chunk, horizon: int) -> bool:
    """Whether a chunk is marked as garbage and lost its last reference before `horizon`."""
    return chunk.garbage and chunk.zero_since is not None and chunk.zero_since < horizon


def _remove(counters: Counters, space: int, scheme: bytes, chunk_id: bytes, chunk: Chunk) -> None:
    assert chunk.zero_since is not None, "only a chunk without references is removed"
    counters.rows.delete(chunk_key(space, scheme, chunk_id))
    counters.rows.delete(zero_key(space, chunk.zero_since, scheme, chunk_id))


# ---- the horizon


def mark_garbage(counters: Counters, space: int, command: MarkGarbage) -> Result:
    """Raise the horizon, and mark the chunks as garbage that lost their last reference before the horizon."""
    newest = counters.revision(space)
    if command.horizon > newest:
        return refused("HorizonTooNew", f"horizon {command.horizon} is above the newest revision {newest}")
    if len(command.after) > CHUNK_ID_BYTES + _ZERO_HEAD_BYTES:
        return refused("BadCommand", "the cursor is not one that was given")
    limit = min(max(command.limit, 1), ROWS_MAX)
    begin = space_key(space, Kind.ZERO)
    start = begin + command.after + b"\x00" if command.after else begin
    stop = zero_key(space, max(command.horizon, 0), b"", b"")
    found = [key for key, _ in islice(counters.rows.scan(start, stop), limit + 1)]
    more = len(found) > limit
    del found[limit:]
    if found or command.horizon > counters.horizon(space) or counters.state.level >= _ALWAYS_REVISED_LEVEL:
        counters.raise_horizon(space, command.horizon)
        counters.revise(space)
    schemes = chunk_schemes(counters.rows, space)
    garbage = []
    for key in found:
        scheme = key[_ZERO_HEAD_BYTES : _ZERO_HEAD_BYTES + SCHEME_BYTES]
        chunk_id = key[_ZERO_HEAD_BYTES + SCHEME_BYTES :]
        holders = _mark_one(counters, space, scheme, chunk_id, schemes)
        if holders:
            garbage.append(GarbageChunk(parse_scheme(scheme), chunk_id, holders))
    cursor = found[-1][len(begin) :] if more else None
    return GarbageMarked(counters.horizon(space), tuple(garbage), cursor)


def _mark_one(
    counters: Counters, space: int, scheme: bytes, chunk_id: bytes, schemes: Iterable[bytes]
) -> tuple[bytes, ...]:
    """Mark a chunk as garbage. Returns the disks that must delete it; if there are none, the row is deleted at once."""
    key = chunk_key(space, scheme, chunk_id)
    chunk = _read(counters, key)
    assert chunk is not None, "a ZERO row belongs to a chunk"
    assert chunk.count == 0, "a chunk with a ZERO row has no references"
    others = [_read(counters, chunk_key(space, other, chunk_id)) for other in schemes if other != scheme]
    in_use = {disk for other in others if other is not None and not other.garbage for disk in other.holders}
    holders = tuple(disk for disk in _registered(counters, chunk.holders) if disk not in in_use)
    if not holders:
        _remove(counters, space, scheme, chunk_id, chunk)
    elif not chunk.garbage or holders != chunk.holders:
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=holders, garbage=True)))
    return holders
