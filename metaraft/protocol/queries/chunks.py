"""Queries on chunks and the disks that hold them, and the results of these queries."""

import msgspec

from metaraft.protocol.base import Query
from metaraft.protocol.model import Chunk, Scheme, SpaceInfo


class HoldersFound(msgspec.Struct, frozen=True, tag="holders_found"):
    chunks: dict[bytes, Chunk]


class OrphansFound(msgspec.Struct, frozen=True, tag="strays_found"):
    """`horizon` is the space's at the same moment. Under it the disk may delete the orphans: a row that names the disk
    later is based on an acknowledgement that is not below it. `needed`: those of the chunks that are referenced, with
    the number of replicas that they should have, and their holders."""

    chunk_ids: tuple[bytes, ...]
    horizon: int
    needed: dict[bytes, tuple[int, tuple[bytes, ...]]] = {}


class ListedChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk row: the disks that should hold the chunk."""

    scheme: Scheme
    chunk_id: bytes
    size: int
    holders: tuple[bytes, ...]

    @property
    def place(self) -> tuple[Scheme, bytes]:
        """What the row is known by: a chunk may have one for each scheme."""
        return self.scheme, self.chunk_id


class ChunksFound(msgspec.Struct, frozen=True, tag="chunks_found"):
    """`cursor` is where to continue, None at the end. `garbage_bytes`: size of the unreferenced chunks in between."""

    chunks: tuple[ListedChunk, ...]
    cursor: bytes | None
    garbage_bytes: int = 0


class Reference(msgspec.Struct, frozen=True, array_like=True):
    """Chunks of one scheme that one version, or (`upload_id`) one upload in progress, references: some of them, or
    all."""

    bucket: str
    key: str
    revision: int
    null: bool
    upload_id: bytes
    scheme: Scheme
    chunk_ids: tuple[bytes, ...]


class ReferencesFound(msgspec.Struct, frozen=True, tag="references_found"):
    """`cursor` is where to continue, None at the end."""

    references: tuple[Reference, ...]
    cursor: bytes | None


class SpaceFound(msgspec.Struct, frozen=True, tag="space_found"):
    space: SpaceInfo


class GetHolders(Query[HoldersFound], frozen=True, tag="get_holders"):
    """Chunk rows by id; ids without a row are left out. `converted`: for a chunk without references under the scheme,
    the row of another one that has some, because its bucket may have changed the scheme."""

    scheme: Scheme
    chunk_ids: tuple[bytes, ...]
    converted: bool = False


class FindOrphans(Query[OrphansFound], frozen=True, tag="find_strays"):
    """Those of a disk's chunks that are orphans: no row, under any scheme, names the disk. Refused: TooManyChunks,
    NoSuchSpace."""

    disk_id: bytes
    chunk_ids: tuple[bytes, ...]


class ListChunks(Query[ChunksFound], frozen=True, tag="list_chunks"):
    """Referenced chunks in order of their rows after `cursor`. Refused: BadQuery, for an invalid cursor."""

    cursor: bytes = b""
    limit: int = 1000


class ListReferences(Query[ReferencesFound], frozen=True, tag="list_references"):
    """References to chunks: of versions, then of uploads in progress, in order of their rows after `cursor`, about
    `limit` of them. A version or upload with many is split. Refused: BadQuery, for an invalid cursor."""

    cursor: bytes = b""
    limit: int = 10_000


class GetSpace(Query[SpaceFound], frozen=True, tag="get_space"):
    """The revision, horizon and disks of the space."""


type ChunkQuery = GetHolders | FindOrphans | ListChunks | ListReferences | GetSpace


type ChunkResult = HoldersFound | OrphansFound | ChunksFound | ReferencesFound | SpaceFound
