"""The JSON types that describe the chunks of an object and their replicas."""

from typing import Literal

import msgspec

type ReplicaState = Literal["intact", "corrupt", "missing", "unverified"]


class ReplicaEntry(msgspec.Struct):
    """A replica of a chunk, or a `fragment` of an erasure-coded chunk, such as `data-1` or `parity-2`. It has `size`
    bytes.

    `state` is `intact` only if the disk has read and verified all these bytes during this request. A `corrupt` replica
    was quarantined. If the disk did not verify the replica, it is `unverified`, and `reason` says why. A `missing`
    replica has no `disk` if no disk is assigned to it.

    `file` is the absolute path on `host`, and the bytes begin at `file_offset` in that file. If `packed` is true, the
    file is a pack, which also holds other chunks.
    """

    state: ReplicaState
    size: int
    fragment: str | None = None
    disk: str | None = None
    host: str | None = None
    file: str | None = None
    file_offset: int | None = None
    packed: bool = False
    reason: str | None = None


class ChunkEntry(msgspec.Struct):
    """A chunk that holds `length` bytes of the object, starting at byte `offset` of the object.

    `size` is the stored size of the entire chunk, after compression. `id` is the BLAKE3 hash that identifies the stored
    bytes. `coded` is the chunk's erasure coding, such as `4+2`, or null if the chunk is replicated.
    """

    id: str
    offset: int
    length: int
    size: int
    compressed: bool
    coded: str | None
    replicas: list[ReplicaEntry]


class ChunkPage(msgspec.Struct):
    """A page of the chunks of an object version of `size` bytes, in the order of the content.

    An `inline` object has no chunks, because it is stored in the metadata. `cursor` leads to the next page, and is null
    on the last page.
    """

    version_id: str
    size: int
    inline: bool
    encrypted: bool
    chunks: list[ChunkEntry]
    cursor: str | None
