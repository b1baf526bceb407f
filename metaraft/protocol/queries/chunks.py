"""Queries on chunks and the disks that hold them, and the results of these queries."""

from typing import Annotated

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Chunk, ErasureCoded, Scheme, SpaceInfo
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import SLICES


class HoldersFound(msgspec.Struct, frozen=True, tag="holders_found"):
    chunks: dict[bytes, Chunk]


class OrphansFound(msgspec.Struct, frozen=True, tag="strays_found"):
    """The queried chunks that are orphans on the disk (no row lists the disk for them), and the garbage collection
    horizon at the same moment.

    The disk may delete the orphans under this horizon, because any row that lists the disk later is based on an
    acknowledgement at or above the horizon. `needed` has the orphans whose chunks are still referenced, each with the
    number of replicas that the chunk should have and the disks that store it. `known` has the orphans whose chunks have
    a row.
    """

    chunk_ids: tuple[bytes, ...]
    horizon: int
    needed: dict[bytes, tuple[int, tuple[bytes, ...]]] = {}
    known: tuple[bytes, ...] = ()


class ListedChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk in a listing, with the disks that store it according to the metadata (`holders`).

    An erasure-coded chunk has its `fragments` in order, each with its own id, size and holders. The chunk's `holders`
    are then the disks that store any fragment. `removed` is set only by a search, and lists the removed disks that the
    matching row still references.
    """

    scheme: Scheme
    chunk_id: bytes
    size: int
    holders: tuple[bytes, ...]
    fragments: tuple[ListedChunk, ...] = ()
    removed: tuple[bytes, ...] = ()

    @property
    def files(self) -> tuple[ListedChunk, ...]:
        """The files that the disks store for this chunk: its fragments if it is erasure-coded, or otherwise the chunk
        itself."""
        return self.fragments or (self,)

    @property
    def file_holders(self) -> list[tuple[bytes, ...]]:
        """The disks that store each of the chunk's `files`."""
        return [file.holders for file in self.files]

    @property
    def copies(self) -> int:
        """The number of disks that should store each of the chunk's `files`."""
        return 1 if isinstance(self.scheme, ErasureCoded) else self.scheme.disks

    @property
    def row_id(self) -> tuple[Scheme, bytes]:
        """The scheme and id that identify the chunk's row. The id alone is not enough, because a chunk may have one row
        for each scheme."""
        return self.scheme, self.chunk_id


class ChunksFound(msgspec.Struct, frozen=True, tag="chunks_found"):
    """One page of referenced chunks. `cursor` is where the next page starts, or None on the last page. `garbage_bytes`
    is the size of the unreferenced chunks that this page skipped."""

    chunks: tuple[ListedChunk, ...]
    cursor: bytes | None
    garbage_bytes: int = 0


class ChunksByIdFound(msgspec.Struct, frozen=True, tag="named_chunks_found"):
    """The result of `FindChunks`. It covers only the first `answered` ids of the query."""

    chunks: tuple[ListedChunk, ...]
    answered: int


class SliceScansFound(msgspec.Struct, frozen=True, tag="slice_scans_found"):
    slices: tuple[SliceScan, ...]


class ChunkReferences(msgspec.Struct, frozen=True, array_like=True):
    """Some or all of the chunks that one version references under one scheme. If `upload_id` is not empty, the
    references belong to that upload in progress instead. `ended` means that the version exists only in snapshots or in
    the history."""

    bucket: str
    key: str
    revision: int
    null: bool
    upload_id: bytes
    scheme: Scheme
    chunk_ids: tuple[bytes, ...]
    ended: bool = False
    stored_id: str = ""


class ReferencesFound(msgspec.Struct, frozen=True, tag="references_found"):
    """One page of chunk references. `cursor` is where the next page starts, or None on the last page."""

    references: tuple[ChunkReferences, ...]
    cursor: bytes | None


class GarbageCounted(msgspec.Struct, frozen=True, tag="garbage_counted"):
    """The number of unreferenced chunks in one page. `oldest` is the revision at which the first chunk of the page lost
    its last reference. `cursor` is where the next page starts, or None on the last page. `has_trash` means that the
    references of some deleted versions are not released yet."""

    chunks: int
    oldest: int | None
    cursor: bytes | None
    has_trash: bool = False


class SpaceFound(msgspec.Struct, frozen=True, tag="space_found"):
    """The result of `GetSpace`. `disks_version` changes whenever the disks change. It is 0 if the query had no
    `known_disks`."""

    space: SpaceInfo
    disks_version: int = 0


class GetHolders(Query[HoldersFound], frozen=True, tag="get_holders"):
    """Read chunk rows, which list the disks that store each chunk. Ids without a row are omitted. For an erasure-coded
    scheme, the ids are fragment ids.

    The bucket of a chunk may have changed its scheme. So with `converted`, a chunk that has no references under
    `scheme` is returned with its row under another scheme, if that row has references.
    """

    scheme: Scheme
    chunk_ids: tuple[bytes, ...]
    converted: bool = False


class FindOrphans(Query[OrphansFound], frozen=True, tag="find_strays"):
    """Find the orphans among the chunks of a disk. A chunk is an orphan if no row, under any scheme, lists the disk as
    its holder. Refused: TooManyChunks, NoSuchSpace."""

    disk_id: bytes
    chunk_ids: tuple[bytes, ...]


class ListChunks(Query[ChunksFound], frozen=True, tag="list_chunks"):
    """List the referenced chunks in row order, starting after `cursor`. Refused: BadQuery, for an invalid cursor.

    A cursor is the key of a row: a scheme, and then a chunk id. A caller may change that id to skip rows.

    `slice_number` limits the query to one slice. Either of the following fields turns the query into a **search**,
    whose pages may be empty:

    * `disks` selects the chunks whose rows list one of these disks, even a removed disk. A stripe is listed on each
      page that has such a row.
    * `lacking` selects the chunks that lack at least this number of files. Files on `absent` or removed disks count as
      lacking.
    """

    cursor: bytes = b""
    limit: int = 1000
    slice_number: Annotated[int, msgspec.Meta(ge=0, lt=SLICES)] | None = None
    disks: tuple[bytes, ...] = ()
    lacking: int = 0
    absent: tuple[bytes, ...] = ()

    @property
    def may_lag(self) -> bool:
        """Whether any member may answer this query, even if it lacks the changes of the last second. This is allowed
        for the later pages of a search for chunks that are `lacking` replicas or fragments. The repair that follows
        such a search only creates files, and is followed by a scan of all replicas."""
        return self.lacking > 0 and self.cursor != b""


class GetSliceScans(Query[SliceScansFound], frozen=True, tag="get_slice_scans"):
    """Read the progress of the repair scan with the number `scan`, for each slice (range of chunk ids) that has
    reported progress."""

    scan: int


class FindChunks(Query[ChunksByIdFound], frozen=True, tag="find_chunks"):
    """Find the referenced chunks, under any scheme, whose own id or fragment id is in `ids`."""

    ids: tuple[bytes, ...]


class ListReferences(Query[ReferencesFound], frozen=True, tag="list_references"):
    """List about `limit` chunk references, in row order and starting after `cursor`.

    The references of versions come first, then those of uploads in progress, then those of versions that only snapshots
    retain. A version or upload with many references is split over several pages. With a `bucket_id`, only the keys of
    that bucket that begin with `prefix` are listed. Refused: BadQuery,
    for an invalid cursor or prefix.
    """

    cursor: bytes = b""
    limit: int = 10_000
    bucket_id: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    prefix: str = ""


class CountGarbage(Query[GarbageCounted], frozen=True, tag="count_garbage"):
    """Count one page of the chunks that lost their last reference before the revision `before`."""

    before: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    cursor: Annotated[bytes, msgspec.Meta(max_length=64)] = b""


ALL_GARBAGE = CountGarbage(2**63 - 1)


class GetSpace(Query[SpaceFound], frozen=True, tag="get_space"):
    """Read the current revision, the garbage collection horizon and the disks of the space (the cluster's set of
    buckets and chunks).

    `known_disks` is the `disks_version` of an earlier response, or 0. If the disks still have that version, the
    response omits them.
    """

    known_disks: int | None = None


type ChunkQuery = (
    GetHolders | FindOrphans | ListChunks | GetSliceScans | FindChunks | ListReferences | CountGarbage | GetSpace
)


type ChunkResult = (
    HoldersFound
    | OrphansFound
    | ChunksFound
    | SliceScansFound
    | ChunksByIdFound
    | ReferencesFound
    | GarbageCounted
    | SpaceFound
)
