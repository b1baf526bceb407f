"""Commands that track which disks store each chunk, count the references to chunks, and collect garbage."""

from collections.abc import Iterable
from itertools import chain, zip_longest
from typing import ClassVar

import msgspec

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Scheme
from metaraft.protocol.results import ChunksConverted, GarbageChunk, GarbageDropped, GarbageMarked, ReferencesReleased


class Ack(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A chunk daemon's acknowledgement that it has fsynced a chunk on the disk `disk_id`. `seen` is the newest metadata
    revision that the writer had read when it sent the chunk, which determines when garbage collection may delete the
    chunk."""

    disk_id: bytes
    seen: int


class StoredFragment(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One erasure-coded fragment of a `StoredChunk`, with the acknowledgements received so far, which may be none."""

    fragment_id: bytes
    size: int
    acks: tuple[Ack, ...]


class StoredChunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A chunk that a command references, with the disks' acknowledgements from the same write. An erasure-coded chunk
    has no `acks` of its own, and lists all of its `fragments` in order instead."""

    chunk_id: bytes
    size: int
    acks: tuple[Ack, ...]
    fragments: tuple[StoredFragment, ...] = ()

    added: ClassVar = {"fragments": 3}


class AddHolders(Command[Done], frozen=True, tag="add_holders"):
    """Record additional disks that store referenced chunks, from write acknowledgements that arrived after the object's
    commit.

    An acknowledgement is ignored if its chunk does not exist, or if its metadata revision is below the garbage
    collection cutoff (the horizon). In this command and the following ones, the "chunks" of an erasure-coded scheme are
    its fragments.
    """

    scheme: Scheme
    chunks: tuple[StoredChunk, ...]

    level_min, heavy, grows = 1, False, True
    # The command affects no read: it only adds replica locations, and a read need not return all locations.
    changed_keys = ()


class SurplusReplica(msgspec.Struct, frozen=True, array_like=True):
    """A redundant replica: the disk `disk_id` stores the chunk, and the disks in `kept` store it too."""

    chunk_id: bytes
    disk_id: bytes
    kept: tuple[bytes, ...]


class DropSurplusReplicas(Command[Done], frozen=True, tag="drop_surplus"):
    """Remove surplus replicas from the rows of their chunks. The files are later deleted as orphans.

    A replica is removed only if all disks in its `kept` are still recorded as storing the chunk. From feature level 3
    on, those disks must also suffice to keep the chunk durable (`metaraft.protocol.zones`). Refused: BadCommand,
    InvalidScheme, StaleSteward.
    """

    scheme: Scheme
    replicas: tuple[SurplusReplica, ...]
    epoch: int = 0

    level_min, heavy, grows = 2, False, False
    changed_keys = ()  # affects no read: a read fetches the replica locations again if a replica is missing


class DropHolder(Command[Done], frozen=True, tag="drop_holder"):
    """Remove a disk from the list of disks that store a chunk (its holders).

    The last holder stays in the row, unless the chunk is marked as garbage. In that case, dropping the last holder
    deletes the row.

    `horizon` is the garbage collection horizon under which the disk deleted the chunk. The chunk may have been
    referenced again since then. So with a `horizon` the row changes only if the chunk is marked as garbage and lost its
    last reference before that horizon.

    Refused: StaleSteward, BadCommand, InvalidScheme.
    """

    scheme: Scheme
    chunk_id: bytes
    disk_id: bytes
    horizon: int | None = None
    epoch: int = 0

    level_min, heavy, grows = 1, False, False


class DropGarbage(Command[GarbageDropped], frozen=True, tag="drop_garbage"):
    """Record that disks have deleted up to 1,000 garbage chunks, using the metadata revision `horizon` as the garbage
    collection cutoff. Each disk in a chunk's `holders` is removed from its replica locations, as by `DropHolder`.
    Refused: StaleSteward, BadCommand, InvalidScheme."""

    horizon: int
    chunks: tuple[GarbageChunk, ...]
    epoch: int = 0

    level_min, heavy, grows = 4, True, False
    changed_keys = ()  # affects no read: no object references garbage chunks


class ReleaseChunkReferences(Command[ReferencesReleased], frozen=True, tag="dereference"):
    """Release up to `limit` (at most 1,000) chunk references that deleted objects still hold in trash rows, the
    metadata rows that await cleanup. Refused: StaleSteward."""

    limit: int
    epoch: int = 0

    level_min, heavy, grows = 1, True, False
    changed_keys = ()


class ConvertChunks(Command[ChunksConverted], frozen=True, tag="convert"):
    """Convert up to `limit` (at most 1,000) chunk references to the current redundancy scheme of their bucket. Refused:
    StaleSteward."""

    limit: int
    epoch: int = 0

    level_min, heavy, grows = 2, True, False


class MarkGarbage(Command[GarbageMarked], frozen=True, tag="condemn"):
    """Raise the garbage collection horizon to the revision `horizon`, and mark up to `limit` chunks as garbage.

    A chunk is marked if it lost its last reference before the horizon. Chunks that were marked earlier are returned
    again until their last holder is dropped. `after` is the cursor of the previous result.

    `kept` has the concatenated id prefixes of chunks that are skipped, together with their fragments.

    From level 2 on the command always raises the revision. Otherwise the horizon could not pass the newest revision
    while nobody writes. Refused: StaleSteward; HorizonTooNew if `horizon` is above the newest revision.
    """

    horizon: int
    limit: int
    after: bytes = b""
    epoch: int = 0
    kept: bytes = b""
    ignores_standbys: bool = False
    """Whether to mark chunks that a standby has not fetched yet, because a disk is nearly full."""

    added: ClassVar = {"kept": 7, "ignores_standbys": 7}
    level_min, heavy, grows = 1, True, False
    changed_keys = ()


KEPT_PREFIX_BYTES = 4
"""The length of a prefix in `MarkGarbage.kept`. Another chunk with the same prefix is only deleted later."""


def split_prefixes(joined: bytes) -> list[bytes]:
    """Split concatenated prefixes of chunk ids."""
    return [joined[at : at + KEPT_PREFIX_BYTES] for at in range(0, len(joined), KEPT_PREFIX_BYTES)]


def interleave_prefixes(lists: Iterable[Iterable[bytes]]) -> list[bytes]:
    """Return the distinct prefixes of the chunk ids of several transfers, the most urgent of each transfer first."""
    return [*{one[:KEPT_PREFIX_BYTES]: None for one in filter(None, chain.from_iterable(zip_longest(*lists)))}]


def mark_garbage_cursor(revision: int) -> bytes:
    """Return the `MarkGarbage` cursor that starts at the chunks that lost their last reference at `revision` or
    later."""
    return revision.to_bytes(8)


type ChunkCommand = (
    AddHolders | DropSurplusReplicas | DropHolder | DropGarbage | ReleaseChunkReferences | ConvertChunks | MarkGarbage
)
