"""Commands on chunks: their holders, their references and their garbage collection."""

from typing import ClassVar

import msgspec

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Scheme
from metaraft.protocol.results import Converted, Dereferenced, GarbageChunk, GarbageDropped, GarbageMarked


class Ack(msgspec.Struct, frozen=True, array_like=True):
    """A chunk daemon's acknowledgement that it has fsynced a chunk: the disk, and the `seen` revision sent with the
    request."""

    disk_id: bytes
    seen: int


class StoredFragment(msgspec.Struct, frozen=True, array_like=True):
    """A fragment of a `StoredChunk`, with its acknowledgements so far, which may be none."""

    fragment_id: bytes
    size: int
    acks: tuple[Ack, ...]


class StoredChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk that a command references, with the acknowledgements of the same write. Under a coded scheme it has no
    `acks` of its own, but all of its `fragments` in order."""

    chunk_id: bytes
    size: int
    acks: tuple[Ack, ...]
    fragments: tuple[StoredFragment, ...] = ()

    added: ClassVar = {"fragments": 3}


class AddHolders(Command[Done], frozen=True, tag="add_holders"):
    """Add holders to referenced chunks, from acknowledgements that arrived after the commit. An acknowledgement is
    ignored if it is below the horizon, or if its chunk does not exist. Here and in the commands below, the chunks of a
    coded scheme are fragments."""

    scheme: Scheme
    chunks: tuple[StoredChunk, ...]

    level_min, heavy, grows = 1, False, True
    changed_keys = ()  # it may add holders to an object's chunks, but a read need not return all holders


class SurplusReplica(msgspec.Struct, frozen=True, array_like=True):
    """A replica that is not needed: the disk `disk_id` has the chunk, and the disks `kept` have it too."""

    chunk_id: bytes
    disk_id: bytes
    kept: tuple[bytes, ...]


class DropSurplus(Command[Done], frozen=True, tag="drop_surplus"):
    """Remove disks from the holders of chunks. A disk is removed only if all the `kept` disks of its entry are still
    registered holders, and from level 3 on only if they keep the chunk durable (`metaraft.protocol.zones`). The removed
    replicas are later deleted as orphans. Refused: BadCommand, InvalidScheme, StaleSteward."""

    scheme: Scheme
    replicas: tuple[SurplusReplica, ...]
    epoch: int = 0

    level_min, heavy, grows = 2, False, False
    changed_keys = ()  # a read looks the holders up again if a replica is missing


class DropHolder(Command[Done], frozen=True, tag="drop_holder"):
    """Remove a disk from a chunk's holders. Refused: StaleSteward, BadCommand, InvalidScheme.

    The last holder stays in the row. If the chunk is marked as garbage, dropping the last holder deletes the row
    instead.

    `horizon` is the horizon under which the disk deleted the chunk. The chunk may have been referenced again since
    then. So with a `horizon` the row changes only if the chunk is marked as garbage and lost its last reference before
    that horizon.
    """

    scheme: Scheme
    chunk_id: bytes
    disk_id: bytes
    horizon: int | None = None
    epoch: int = 0

    level_min, heavy, grows = 1, False, False


class DropGarbage(Command[GarbageDropped], frozen=True, tag="drop_garbage"):
    """Remove from up to 1,000 chunks the `holders` that have deleted them under `horizon`, each as `DropHolder` does.
    Refused: StaleSteward, BadCommand, InvalidScheme."""

    horizon: int
    chunks: tuple[GarbageChunk, ...]
    epoch: int = 0

    level_min, heavy, grows = 4, True, False
    changed_keys = ()  # no object references these chunks


class Dereference(Command[Dereferenced], frozen=True, tag="dereference"):
    """Remove up to `limit` (at most 1,000) references of trash rows. Refused: StaleSteward."""

    limit: int
    epoch: int = 0

    level_min, heavy, grows = 1, True, False
    changed_keys = ()


class Convert(Command[Converted], frozen=True, tag="convert"):
    """Move up to `limit` (at most 1,000) references to the current scheme of their bucket. Refused: StaleSteward."""

    limit: int
    epoch: int = 0

    level_min, heavy, grows = 2, True, False


class MarkGarbage(Command[GarbageMarked], frozen=True, tag="condemn"):
    """Raise the horizon to `horizon`, and mark up to `limit` chunks as garbage.

    A chunk is marked if it lost its last reference before the horizon. Chunks that were marked earlier are returned
    again until their last holder is dropped. `after` is the cursor of the previous result.

    From level 2 on the command always raises the revision. Otherwise the horizon could not pass the newest revision
    while nobody writes. Refused: StaleSteward; HorizonTooNew if `horizon` is above the newest revision.
    """

    horizon: int
    limit: int
    after: bytes = b""
    epoch: int = 0

    level_min, heavy, grows = 1, True, False
    changed_keys = ()


def garbage_cursor(revision: int) -> bytes:
    """The cursor of `MarkGarbage` before the chunks that lost their last reference at this revision or later."""
    return revision.to_bytes(8)


type ChunkCommand = AddHolders | DropSurplus | DropHolder | DropGarbage | Dereference | Convert | MarkGarbage
