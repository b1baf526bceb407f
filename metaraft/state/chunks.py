"""Applies the commands that change the holders of chunks and mark chunks as garbage. Does no I/O.

A **holder** is a disk that stores a replica. The **horizon** is the revision below which unreferenced chunks may be
deleted. An acknowledgement of a disk carries `seen`, a revision that the writer had read.

The following rules, which also cover `metaraft.state.references`, decide which replicas may be deleted. The chunk
daemons enforce the other half of the protocol with their `seen` revisions.
* A new reference to a chunk needs acknowledgements from W registered disks (the write quorum), all from the same
  request. No acknowledgement may have a `seen` below the horizon. Otherwise the command fails with PutAgain, and has no
  effect.
* From feature level 3 on, a replica on these disks must also survive the loss of any zone (`metaraft.protocol.zones`).
  The same applies to the holders of the chunks that a copy shares, and to the disks that remain when a surplus replica
  is dropped.
* The disks of the request are added to the row's holders. If the chunk is marked as garbage, these disks replace the
  holders instead, because the old holders may already have deleted their replicas. Holders that are not registered are
  dropped (`metaraft.state.disks`).
* A reference count rises in the command that adds the reference, and falls later (`metaraft.state.trash`). A chunk
  whose count falls to 0 keeps its row and gets a ZERO row, which sorts by the revision of that moment. `mark_garbage`
  with horizon z marks chunks with `zero_since < z` and raises the horizon to z in the same transaction.
* While a full backup runs, `mark_garbage` skips the chunks whose count has fallen to 0 since the backup started.
  It also skips the chunks that a standby may still have to fetch.
* A single command moves references from the row of one scheme to the row of another, together with the holders
  (`move_chunk_references`). So each disk that the new row gains was a holder before, and has received no request to
  delete the chunk.
* A disk has one file for a chunk id under all schemes. So a chunk must not be deleted from a disk that is a holder in
  the row of another scheme, unless that row is garbage too. If a referenced row lists no registered disk, as after the
  promotion of a standby, no disk deletes the chunk. A replica scan then adds the files to that row.
* Every `mark_garbage` reports a garbage chunk until its last holder is dropped, which deletes the row. So if the
  steward fails to delete a chunk, the next `mark_garbage` reports the chunk again.
* `DropSurplusReplicas` removes a holder only while the disks that keep the chunk are holders themselves. The removed
  replica becomes an orphan, which the disk deletes under the horizon like any other orphan (`api.steward.orphans`). A
  fragment loses a holder only if its stripe stays durable, and the number of fragments with a disk of their own stays
  the same.
* `DropHolder` carries the horizon under which the disk deleted the chunk. The command has an effect only if the chunk
  has not been referenced since that horizon. A later reference came with newer acknowledgements, so the disks have kept
  their replicas or received them again. If the count has fallen to 0 again since then, `zero_since` is at or above that
  horizon, so the command still has no effect. `DropGarbage` applies this rule to each of its chunks.

With erasure coding, references are counted in the chunk's STRIPE row, and the rules above hold for each fragment.
* A new reference needs acknowledgements from the same request for enough fragments that k distinct fragments survive
  the loss of any zone. It writes the rows of all fragments, including those without an acknowledgement, so that late
  acknowledgements can be added.
* A stripe references each of its fragments once, while its own count is above 0. Its row is deleted when the first
  fragment is marked as garbage. So a read that began before the object was deleted still finds the fragments.
"""

from collections.abc import Iterable
from itertools import islice

import msgspec

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.chunks import (
    KEPT_PREFIX_BYTES,
    AddHolders,
    DropGarbage,
    DropHolder,
    DropSurplusReplicas,
    MarkGarbage,
    SurplusReplica,
    split_prefixes,
)
from metaraft.protocol.model import Chunk, ErasureCoded, Scheme, is_valid_scheme, parse_scheme
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.results import Failed, GarbageChunk, GarbageDropped, GarbageMarked, Result, refused
from metaraft.protocol.standbys import STANDBY_LEVEL
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import schemes_with_chunk_rows
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    Kind,
    chunk_key,
    scheme_bytes,
    space_key,
    stripe_key,
    unreferenced_chunk_key,
)
from metaraft.rows.standbys import standby_holds
from metaraft.state.backups import oldest_full_backup_revision
from metaraft.state.counters import Counters
from metaraft.state.references import (
    disks_per_stripe_fragment,
    filter_registered_disks,
    is_durable,
    read_chunk,
    read_stripe,
)

ROWS_MAX = 1000
"""The maximum number of chunk references, holders (disks that store a chunk) or garbage chunks that one command may
change. The limit bounds the time to apply the command."""

_ALWAYS_NEW_REVISION_LEVEL = 2
"""The feature level from which `mark_garbage` increments the revision even if it changes nothing else."""

_ZERO_KEY_PREFIX_BYTES = len(unreferenced_chunk_key(0, 0, b"", b""))


# ---- disks that store a chunk


def _invalid_chunks_error(scheme: Scheme, chunk_ids: Iterable[bytes]) -> Failed | None:
    if not is_valid_scheme(scheme):
        return refused("InvalidScheme", f"there are no chunks of {scheme}")
    for chunk_id in chunk_ids:
        if len(chunk_id) != CHUNK_ID_BYTES:
            return refused("BadCommand", f"a chunk id has {CHUNK_ID_BYTES} bytes, not {len(chunk_id)}")
    return None


def add_chunk_holders(counters: Counters, space: int, command: AddHolders) -> Result:
    """Record additional disks as holders of chunks, for write acknowledgements that arrived after the commit.

    Ignores chunks without a row, and acknowledgements that are older than the garbage collection horizon (the revision
    below which unreferenced chunks may be deleted).
    """
    if len(command.chunks) > ROWS_MAX:
        return refused("BadCommand", f"at most {ROWS_MAX} chunks in one command, not {len(command.chunks)}")
    invalid = _invalid_chunks_error(command.scheme, (chunk.chunk_id for chunk in command.chunks))
    if invalid is not None:
        return invalid
    scheme = scheme_bytes(command.scheme)
    horizon = counters.horizon(space)
    changed = False
    for stored in command.chunks:
        key = chunk_key(space, scheme, stored.chunk_id)
        chunk = read_chunk(counters, key)
        if chunk is None:
            continue
        holders = list(filter_registered_disks(counters, chunk.holders))
        for ack in stored.acks:
            if ack.seen >= horizon and ack.disk_id not in holders and counters.is_disk_registered(ack.disk_id):
                holders.append(ack.disk_id)
        if tuple(holders) != chunk.holders:
            counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=tuple(holders))))
            changed = True
    return Done(counters.next_revision(space) if changed else counters.revision(space))


def drop_surplus_replicas(counters: Counters, space: int, command: DropSurplusReplicas) -> Result:
    """Remove surplus replicas from the holder lists of their chunks, if the remaining disks keep the chunks durable."""
    if len(command.replicas) > ROWS_MAX:
        return refused("BadCommand", f"at most {ROWS_MAX} replicas in one command, not {len(command.replicas)}")
    invalid = _invalid_chunks_error(command.scheme, (replica.chunk_id for replica in command.replicas))
    if invalid is not None:
        return invalid
    scheme = scheme_bytes(command.scheme)
    changed = False
    for replica in command.replicas:
        key = chunk_key(space, scheme, replica.chunk_id)
        chunk = read_chunk(counters, key)
        if chunk is None or not _is_surplus_replica(counters, space, command.scheme, chunk, replica):
            continue
        holders = tuple(disk for disk in chunk.holders if disk != replica.disk_id)
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=holders)))
        changed = True
    return Done(counters.next_revision(space) if changed else counters.revision(space))


def _is_surplus_replica(counters: Counters, space: int, scheme: Scheme, chunk: Chunk, replica: SurplusReplica) -> bool:
    if chunk.garbage or replica.disk_id not in chunk.holders or replica.disk_id in replica.kept or not replica.kept:
        return False
    if not {*replica.kept} <= {*filter_registered_disks(counters, chunk.holders)}:
        return False
    if not isinstance(scheme, ErasureCoded):
        return is_durable(counters, scheme, replica.kept)
    stripe = read_stripe(counters, space, scheme_bytes(scheme), chunk.stripe)
    if stripe is None or replica.chunk_id not in stripe.fragments:
        return False
    holders = disks_per_stripe_fragment(counters, space, scheme, chunk.stripe)
    lacking = chunk_redundancy(scheme, holders).lacking
    holders[stripe.fragments.index(replica.chunk_id)] = replica.kept
    return counters.zones.is_stripe_durable(scheme, holders) and chunk_redundancy(scheme, holders).lacking == lacking


def drop_chunk_holder(counters: Counters, space: int, command: DropHolder) -> Result:
    """Remove a disk from the list of disks that store a chunk (its holders).

    The last holder is never removed, unless the chunk is garbage. In that case the chunk's row is deleted.
    """
    invalid = _invalid_chunks_error(command.scheme, (command.chunk_id,))
    if invalid is not None:
        return invalid
    dropped = GarbageChunk(command.scheme, command.chunk_id, (command.disk_id,))
    is_changed = _remove_disks_from_chunk_row(counters, space, dropped, command.horizon) is not None
    return Done(counters.next_revision(space) if is_changed else counters.revision(space))


def drop_garbage_holders(counters: Counters, space: int, command: DropGarbage) -> Result:
    """Remove the disks that have deleted garbage chunks from the holder lists of these chunks."""
    if len(command.chunks) > ROWS_MAX:
        return refused("BadCommand", f"at most {ROWS_MAX} chunks in one command, not {len(command.chunks)}")
    for chunk in command.chunks:
        if (invalid := _invalid_chunks_error(chunk.scheme, (chunk.chunk_id,))) is not None:
            return invalid
    left = [_remove_disks_from_chunk_row(counters, space, chunk, command.horizon) for chunk in command.chunks]
    if any(holders is not None for holders in left):
        counters.next_revision(space)
    return GarbageDropped(left.count(0))


def _remove_disks_from_chunk_row(
    counters: Counters, space: int, dropped: GarbageChunk, horizon: int | None
) -> int | None:
    """Remove the disks `dropped.holders` from a chunk's row.

    Returns the number of remaining holders, or None if the row is unchanged.
    """
    scheme = scheme_bytes(dropped.scheme)
    key = chunk_key(space, scheme, dropped.chunk_id)
    chunk = read_chunk(counters, key)
    if chunk is None or (horizon is not None and not _is_garbage_before_horizon(chunk, horizon)):
        return None
    holders = tuple(disk for disk in chunk.holders if disk not in dropped.holders)
    if holders == chunk.holders or (not holders and not chunk.garbage):
        return None
    if holders:
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=holders)))
    else:
        _delete_chunk_rows(counters, space, scheme, dropped.chunk_id, chunk)
    return len(holders)


def _is_garbage_before_horizon(chunk: Chunk, horizon: int) -> bool:
    """Return whether a chunk is marked as garbage and lost its last reference before the revision `horizon`."""
    return chunk.garbage and chunk.zero_since is not None and chunk.zero_since < horizon


def _delete_chunk_rows(counters: Counters, space: int, scheme: bytes, chunk_id: bytes, chunk: Chunk) -> None:
    assert chunk.zero_since is not None, "only a chunk without references is removed"
    counters.rows.delete(chunk_key(space, scheme, chunk_id))
    counters.rows.delete(unreferenced_chunk_key(space, chunk.zero_since, scheme, chunk_id))


# ---- garbage collection


def mark_garbage(counters: Counters, space: int, command: MarkGarbage) -> Result:
    """Raise the garbage collection horizon (a metadata revision), and mark the chunks that lost their last reference
    before that revision as garbage."""
    newest = counters.revision(space)
    if command.horizon > newest:
        return refused("HorizonTooNew", f"horizon {command.horizon} is above the newest revision {newest}")
    if len(command.after) > CHUNK_ID_BYTES + _ZERO_KEY_PREFIX_BYTES:
        return refused("BadCommand", "the cursor is not one that was given")
    limit = min(max(command.limit, 1), ROWS_MAX)
    begin = space_key(space, Kind.ZERO)
    start = begin + command.after + b"\x00" if command.after else begin
    holds = [] if command.ignores_standbys else standby_holds(counters.rows, counters.state.state_time_ms)
    before = min(command.horizon, oldest_full_backup_revision(counters, space), *(one.revision for one in holds))
    stop = unreferenced_chunk_key(space, max(before, 0), b"", b"")
    found = [key for key, _ in islice(counters.rows.scan(start, stop), limit + 1)]
    more = len(found) > limit
    del found[limit:]
    if found or command.horizon > counters.horizon(space) or counters.state.level >= _ALWAYS_NEW_REVISION_LEVEL:
        counters.raise_gc_horizon(space, command.horizon)
        counters.next_revision(space)
    schemes = schemes_with_chunk_rows(counters.rows, space)
    garbage, kept = [], set(split_prefixes(command.kept))
    for key in found:
        scheme = key[_ZERO_KEY_PREFIX_BYTES : _ZERO_KEY_PREFIX_BYTES + SCHEME_BYTES]
        chunk_id = key[_ZERO_KEY_PREFIX_BYTES + SCHEME_BYTES :]
        holders = _mark_chunk_as_garbage(counters, space, scheme, chunk_id, schemes, kept)
        if holders:
            garbage.append(GarbageChunk(parse_scheme(scheme), chunk_id, holders))
    cursor = found[-1][len(begin) :] if more else None
    return GarbageMarked(counters.horizon(space), tuple(garbage), cursor)


def _mark_chunk_as_garbage(
    counters: Counters, space: int, scheme: bytes, chunk_id: bytes, schemes: Iterable[bytes], kept: set[bytes]
) -> tuple[bytes, ...]:
    """Mark a chunk as garbage, and return the disks that must delete it. If there are none, delete its row
    immediately. A chunk stays unchanged if `kept` has the prefix of its id or of its stripe's id."""
    key = chunk_key(space, scheme, chunk_id)
    chunk = read_chunk(counters, key)
    assert chunk is not None, "a ZERO row belongs to a chunk"
    assert chunk.count == 0, "a chunk with a ZERO row has no references"
    if chunk_id[:KEPT_PREFIX_BYTES] in kept or chunk.stripe[:KEPT_PREFIX_BYTES] in kept:
        return ()
    stripe = read_stripe(counters, space, scheme, chunk.stripe)
    # The row of a wrongly computed erasure coding fragment can outlive the stripe that it was computed for. So delete
    # the stripe's row only if it lists this fragment.
    if stripe is not None and chunk_id in stripe.fragments:
        counters.rows.delete(stripe_key(space, scheme, chunk.stripe))
    others = [read_chunk(counters, chunk_key(space, other, chunk_id)) for other in schemes if other != scheme]
    in_use = {disk for other in others if other is not None and not other.garbage for disk in other.holders}
    if counters.state.level >= STANDBY_LEVEL and any(
        other and other.count and not filter_registered_disks(counters, other.holders) for other in others
    ):
        in_use.update(chunk.holders)
    holders = tuple(disk for disk in filter_registered_disks(counters, chunk.holders) if disk not in in_use)
    if not holders:
        _delete_chunk_rows(counters, space, scheme, chunk_id, chunk)
    elif not chunk.garbage or holders != chunk.holders:
        counters.rows.put(key, encode_row(msgspec.structs.replace(chunk, holders=holders, garbage=True)))
    return holders
