"""Adds, moves and removes references to chunks and stripes. Does no I/O. The rules are described in
`metaraft.state.chunks`."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from cluster.limits import CHUNK_BYTES
from metaraft.protocol.commands.chunks import (
    StoredChunk,
)
from metaraft.protocol.model import (
    COPIES_MAX,
    Bucket,
    Chunk,
    ErasureCoded,
    Part,
    Replicated,
    Scheme,
    Stripe,
    is_valid_scheme,
    parse_scheme,
)
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.zones import ZONES_LEVEL
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_chunk, decode_stripe, describe_stripe
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    chunk_key,
    scheme_bytes,
    stripe_key,
    unreferenced_chunk_key,
)
from metaraft.state.counters import Counters

SHARED_REFERENCES_CHECKED_MAX = 4096
"""The maximum number of a copied object's chunk references that are checked for durability at feature level 3. With
full chunks, this covers 32 GiB."""

_DURABLE_CACHED_MAX = 4096

_REFERENCES_PER_STRIPE = 6
"""How many chunk references one erasure-coded stripe counts as toward the limit `SHARED_REFERENCES_CHECKED_MAX`. With
this value, 5 GiB of full stripes still stay within that limit."""


class ChunkChange(msgspec.Struct, frozen=True, gc=False):
    """A planned change to a chunk's row: its value before and after a command adds references. For a stripe's row,
    `before` is None."""

    key: bytes
    scheme: bytes
    chunk_id: bytes
    before: Chunk | None
    after: Chunk | Stripe


def plan_new_chunk_references(
    counters: Counters, space: int, scheme: Scheme, parts: Sequence[Part], stored: Iterable[StoredChunk]
) -> list[ChunkChange] | Failed:
    """Return the changes to chunk rows that add the references of newly uploaded data. Writes nothing.

    Returns an error if the chunks are invalid or not durably stored. The chunks may have been stored before the bucket
    got its current `scheme`; from feature level 2 on, that is accepted.
    """
    if (level := counters.state.level) >= 2 and parts:
        scheme = parts[0].scheme
        if not is_valid_scheme(scheme, level) or (type(scheme) is Replicated and scheme.n > COPIES_MAX):
            return refused("BadBody", f"there are no chunks of {scheme}")
    by_id = {chunk.chunk_id: chunk for chunk in stored}
    counts: dict[bytes, int] = {}
    for part in parts:
        if part.scheme != scheme:
            return refused("BadBody", f"a part is stored as {part.scheme}; the bucket keeps {scheme}")
        for ref in part.chunks:
            chunk = by_id.get(ref.chunk_id)
            if chunk is None or chunk.size != ref.chunk_bytes:
                return refused("BadBody", f"no acknowledgement of chunk {ref.chunk_id.hex()} came with its reference")
            counts[ref.chunk_id] = counts.get(ref.chunk_id, 0) + 1
    changes: list[ChunkChange] = []
    for chunk_id, count in counts.items():
        if isinstance(scheme, Replicated):
            if type(change := _plan_replicated_reference(counters, space, scheme, by_id[chunk_id], count)) is Failed:
                return change
            changes.append(change)
        elif type(more := _plan_stripe_reference(counters, space, scheme, by_id[chunk_id], count)) is Failed:
            return more
        else:
            changes += more
    return changes


def _plan_replicated_reference(
    counters: Counters, space: int, scheme: Replicated, stored: StoredChunk, count: int
) -> ChunkChange | Failed:
    chunk_id = stored.chunk_id
    acknowledged = _acknowledging_disks(counters, space, stored)
    if type(acknowledged) is Failed:
        return acknowledged
    if (in_key := counters.durable_placements.get(placement := (scheme, acknowledged, counters.state.level))) is None:
        if (disks := len(acknowledged)) < scheme.write_quorum:
            message = f"chunk {chunk_id.hex()} is on {disks} registered disks; {scheme.write_quorum} are needed"
            return Failed("unavailable", "PutAgain", message)
        if not is_durable(counters, scheme, acknowledged):
            return Failed("unavailable", "PutAgain", f"chunk {chunk_id.hex()} was acknowledged in only one zone")
        if len(counters.durable_placements) >= _DURABLE_CACHED_MAX:
            counters.durable_placements.clear()
        in_key = counters.durable_placements[placement] = scheme_bytes(scheme)
    return _merge_into_chunk_row(counters, space, in_key, chunk_id, Chunk(stored.size, count, None, acknowledged))


def _plan_stripe_reference(
    counters: Counters, space: int, scheme: ErasureCoded, stored: StoredChunk, count: int
) -> list[ChunkChange] | Failed:
    chunk_id, key_scheme = stored.chunk_id, scheme_bytes(scheme)
    if isinstance(failed := _acknowledging_disks(counters, space, stored), Failed):
        return failed
    ids = tuple(fragment.fragment_id for fragment in stored.fragments)
    before = read_stripe(counters, space, key_scheme, chunk_id) or Stripe(stored.size, 0, ids)
    if not len(ids) == len({*ids}) == scheme.disks or (before.size, before.fragments) != (stored.size, ids):
        return refused("BadBody", f"these are not the {scheme.disks} fragments of chunk {chunk_id.hex()}")
    after = Stripe(stored.size, before.count + count, ids)
    changes = [ChunkChange(stripe_key(space, key_scheme, chunk_id), key_scheme, chunk_id, None, after)]
    holders = []
    for fragment in stored.fragments:
        acknowledged = _acknowledging_disks(
            counters, space, StoredChunk(fragment.fragment_id, fragment.size, fragment.acks)
        )
        if type(acknowledged) is Failed:
            return acknowledged
        holders.append(acknowledged)
        added = Chunk(fragment.size, 0 if before.count else 1, None, acknowledged, stripe=chunk_id)
        if isinstance(
            change := _merge_into_chunk_row(counters, space, key_scheme, fragment.fragment_id, added), Failed
        ):
            return change
        changes.append(change)
    if (left := counters.zones.worst_failure_domain_loss(holders)[1]) < scheme.k:
        message = f"the loss of a zone would leave {left} fragments of chunk {chunk_id.hex()}; {scheme.k} are needed"
        return Failed("unavailable", "PutAgain", message)
    return changes


def _acknowledging_disks(counters: Counters, space: int, stored: StoredChunk) -> tuple[bytes, ...] | Failed:
    """Return the registered disks that have acknowledged storing a chunk.

    Returns the error BadBody if the chunk is invalid, and PutAgain if an acknowledgement is older than the garbage
    collection horizon (the revision below which unreferenced chunks may be deleted).
    """
    if len(stored.chunk_id) != CHUNK_ID_BYTES or not 0 < stored.size <= CHUNK_BYTES:
        message = f"a chunk has an id of {CHUNK_ID_BYTES} bytes and 1 to {CHUNK_BYTES} bytes, not {stored.size}"
        return refused("BadBody", message)
    horizon, in_use = counters.spaces[space].horizon, counters.zones.by_disk
    acknowledged: tuple[bytes, ...] = ()
    for ack in stored.acks:
        if ack.seen < horizon:
            message = f"chunk {stored.chunk_id.hex()} was acknowledged at revision {ack.seen}; the horizon is {horizon}"
            return Failed("unavailable", "PutAgain", message)
        if (disk_id := ack.disk_id) in in_use and disk_id not in acknowledged:
            acknowledged += (disk_id,)
    return acknowledged


def _merge_into_chunk_row(
    counters: Counters, space: int, scheme: bytes, chunk_id: bytes, added: Chunk
) -> ChunkChange | Failed:
    """Return the change that adds the references and holders of `added` to a chunk's row, or an error if they do not
    match the row."""
    key = chunk_key(space, scheme, chunk_id)
    if (row := counters.rows.get(key)) is None:
        return ChunkChange(key, scheme, chunk_id, None, added)
    before = decode_chunk(row)
    if before.size != added.size:
        return refused("BadBody", f"chunk {chunk_id.hex()} has {before.size} bytes, not {added.size}")
    if before.stripe != added.stripe:
        return refused("BadBody", f"fragment {chunk_id.hex()} belongs to another chunk")
    kept = () if before.garbage else filter_registered_disks(counters, before.holders)
    holders = kept + tuple(disk for disk in added.holders if disk not in kept)
    after = Chunk(before.size, before.count + added.count, None, holders, stripe=added.stripe)
    return ChunkChange(key, scheme, chunk_id, before, after)


def check_shared_chunks_durable(counters: Counters, bucket: Bucket, parts: Iterable[Part]) -> Failed | None:
    """Check that the chunks of these parts survive the loss of any zone, so that a copy in `bucket` may share them.

    Returns None if they do, and otherwise the error NotDurable. The caller then stores the bytes again. From feature
    level 4 on all references are checked, so the time grows with the size of the object.
    """
    if counters.state.level < ZONES_LEVEL or bucket.scheme.disks == 1:
        return None
    left = SHARED_REFERENCES_CHECKED_MAX
    for scheme, chunk_id in ((part.scheme, ref.chunk_id) for part in parts for ref in part.chunks):
        if isinstance(scheme, ErasureCoded):
            left -= _REFERENCES_PER_STRIPE
            survives = counters.zones.is_stripe_durable(
                scheme, disks_per_stripe_fragment(counters, bucket.space, scheme, chunk_id)
            )
        else:
            left -= 1
            chunk = read_chunk(counters, chunk_key(bucket.space, scheme_bytes(scheme), chunk_id))
            assert chunk is not None, "a version's chunks have rows"
            survives = counters.zones.survives_zone_loss(chunk.holders)
        if not survives:
            return refused("NotDurable", f"chunk {chunk_id.hex()} of the source would not survive the loss of a zone")
        if left <= 0 and counters.state.level < 4:
            break
    return None


def plan_copied_chunk_references(counters: Counters, space: int, parts: Iterable[Part]) -> list[ChunkChange]:
    """Return the changes to chunk rows that add one more reference to each chunk of existing parts. Writes nothing."""
    changes = []
    for (scheme, chunk_id), count in count_references(parts).items():
        if (stripe := read_stripe(counters, space, scheme, chunk_id)) is not None:
            assert stripe.count > 0, "a version's stripes are referenced"
            more = msgspec.structs.replace(stripe, count=stripe.count + count)
            changes.append(ChunkChange(stripe_key(space, scheme, chunk_id), scheme, chunk_id, None, more))
            continue
        key = chunk_key(space, scheme, chunk_id)
        before = read_chunk(counters, key)
        assert before is not None, "a version's chunks have rows"
        assert before.count > 0, "a version's chunks are referenced"
        after = msgspec.structs.replace(before, count=before.count + count)
        changes.append(ChunkChange(key, scheme, chunk_id, before, after))
    return changes


def write_chunk_references(counters: Counters, space: int, changes: Iterable[ChunkChange]) -> None:
    """Write the changes to chunk rows that `plan_new_chunk_references` or `plan_copied_chunk_references` returned in
    the same command."""
    rows = counters.rows
    for change in changes:
        before = change.before
        if before is None and isinstance(change.after, Chunk):
            rows.insert(change.key, encode_row(change.after))
            continue
        rows.put(change.key, encode_row(change.after))
        if before is not None and before.zero_since is not None:
            rows.delete(unreferenced_chunk_key(space, before.zero_since, change.scheme, change.chunk_id))


def count_references(
    parts: Iterable[Part], counts: Counter[tuple[bytes, bytes]] | None = None
) -> Counter[tuple[bytes, bytes]]:
    """Count the chunk references of parts by (scheme, chunk id). If `counts` is given, they are added to it."""
    counts = Counter() if counts is None else counts
    for part in parts:
        scheme = scheme_bytes(part.scheme)
        for ref in part.chunks:
            counts[scheme, ref.chunk_id] = counts.get((scheme, ref.chunk_id), 0) + 1
    return counts


def remove_chunk_references(
    counters: Counters, space: int, revision: int, counts: Mapping[tuple[bytes, bytes], int]
) -> None:
    """Lower the reference counts of chunks by `counts`, which is keyed by (scheme, chunk id).

    A chunk that loses its last reference may be marked as garbage once the garbage collection horizon is above
    `revision`.
    """
    for (scheme, chunk_id), count in counts.items():
        stripe = read_stripe(counters, space, scheme, chunk_id)
        if stripe is None:
            _decrement_reference_count(counters, space, revision, scheme, chunk_id, count)
            continue
        assert stripe.count >= count, "a reference is removed once"
        stripe = msgspec.structs.replace(stripe, count=stripe.count - count)
        counters.rows.put(stripe_key(space, scheme, chunk_id), encode_row(stripe))
        for fragment_id in () if stripe.count else stripe.fragments:
            _decrement_reference_count(counters, space, revision, scheme, fragment_id, 1)


def _decrement_reference_count(
    counters: Counters, space: int, revision: int, scheme: bytes, chunk_id: bytes, count: int
) -> None:
    key = chunk_key(space, scheme, chunk_id)
    chunk = read_chunk(counters, key)
    assert chunk is not None, "a chunk in the trash has a row"
    assert chunk.count >= count, "a reference is removed once"
    if chunk.count > count:
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, count=chunk.count - count)))
    else:
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, count=0, zero_since=revision)))
        counters.rows.insert(unreferenced_chunk_key(space, revision, scheme, chunk_id), b"")


def move_chunk_references(
    counters: Counters, space: int, revision: int, counts: Mapping[tuple[bytes, bytes], int], scheme: Replicated
) -> bool:
    """Move chunk references, counted by (scheme, chunk id), to the rows of `scheme`. Returns whether any chunk then has
    fewer replicas than `scheme` requires.

    The replicas stay on their disks. The holders of the old row are added to the holders of the new row, or replace
    them if the new row is marked as garbage. The old row changes as if its references had been deleted.
    """
    key_scheme = scheme_bytes(scheme)
    lacking = False
    for (old_scheme, chunk_id), count in counts.items():
        old = read_chunk(counters, chunk_key(space, old_scheme, chunk_id))
        assert old is not None, "a version's chunks have rows"
        assert old.count >= count, "a version's chunks are referenced"
        key = chunk_key(space, key_scheme, chunk_id)
        before = read_chunk(counters, key)
        kept = () if before is None or before.garbage else before.holders
        holders = kept + tuple(disk for disk in old.holders if disk not in kept)
        after = Chunk(old.size, count + (0 if before is None else before.count), None, holders)
        write_chunk_references(counters, space, (ChunkChange(key, key_scheme, chunk_id, before, after),))
        lacking |= len(filter_registered_disks(counters, holders)) < scheme.disks
    remove_chunk_references(counters, space, revision, counts)
    return lacking


# ---- rows


def read_chunk(counters: Counters, key: bytes) -> Chunk | None:
    """Return the decoded CHUNK row with this key, or None."""
    row = counters.rows.get(key)
    return None if row is None else decode_chunk(row)


def read_stripe(counters: Counters, space: int, scheme: bytes, chunk_id: bytes) -> Stripe | None:
    """Return the decoded STRIPE row of a chunk, or None if there is none or the scheme is not erasure coding."""
    if type(parse_scheme(scheme)) is not ErasureCoded:
        return None
    row = counters.rows.get(stripe_key(space, scheme, chunk_id))
    return None if row is None else decode_stripe(row)


def disks_per_stripe_fragment(
    counters: Counters, space: int, scheme: ErasureCoded, chunk_id: bytes
) -> list[tuple[bytes, ...]]:
    """Return, for each fragment of a stripe, the registered disks that store it. The stripe must have references."""
    stripe = read_stripe(counters, space, scheme_bytes(scheme), chunk_id)
    assert stripe is not None, "a referenced stripe has a row"
    return describe_stripe(counters.rows, space, scheme, chunk_id, stripe, counters.zones.by_disk.keys()).holders


def filter_registered_disks(counters: Counters, holders: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return the disks in `holders` that are registered and not removed."""
    return tuple([disk for disk in holders if disk in counters.zones.by_disk])


def is_durable(counters: Counters, scheme: Scheme, holders: Iterable[bytes]) -> bool:
    """Return whether a chunk with replicas on these disks survives the loss of any zone.

    Below the feature level that introduced this check, the result is always True.
    """
    return counters.state.level < ZONES_LEVEL or counters.zones.is_durable(scheme, holders)
