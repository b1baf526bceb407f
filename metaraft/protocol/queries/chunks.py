"""Queries on chunks and the disks that hold them, and the results of these queries."""

from typing import Annotated

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Chunk, Coded, Scheme, SpaceInfo
from metaraft.protocol.scans import SliceScan
from metaraft.protocol.slices import SLICES


class HoldersFound(msgspec.Struct, frozen=True, tag="holders_found"):
    chunks: dict[bytes, Chunk]


class OrphansFound(msgspec.Struct, frozen=True, tag="strays_found"):
    """The orphans among the chunks of the query, and the horizon of the space at the same moment.

    The disk may delete the orphans under this horizon, because any row that names the disk later is based on an
    acknowledgement at or above the horizon. `needed` has the orphans whose chunks are still referenced, each with the
    number of replicas that the chunk should have and with its holders. `known` has the orphans whose chunks have a row.
    """

    chunk_ids: tuple[bytes, ...]
    horizon: int
    needed: dict[bytes, tuple[int, tuple[bytes, ...]]] = {}
    known: tuple[bytes, ...] = ()


class ListedChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk row: the disks that should hold the chunk.

    A coded chunk has its `fragments` in order, each with an id, a size and holders of its own. The chunk's `holders`
    are then the disks that hold any fragment. Only a search lists the `removed` disks that its matching row names.
    """

    scheme: Scheme
    chunk_id: bytes
    size: int
    holders: tuple[bytes, ...]
    fragments: tuple["ListedChunk", ...] = ()
    removed: tuple[bytes, ...] = ()

    @property
    def files(self) -> tuple["ListedChunk", ...]:
        """What the disks store: the fragments, or else the chunk itself."""
        return self.fragments or (self,)

    @property
    def file_holders(self) -> list[tuple[bytes, ...]]:
        """The holders of each of `files`."""
        return [file.holders for file in self.files]

    @property
    def copies(self) -> int:
        """How many disks should have one of `files`."""
        return 1 if isinstance(self.scheme, Coded) else self.scheme.disks

    @property
    def place(self) -> tuple[Scheme, bytes]:
        """Identifies the row. The id alone does not, because a chunk may have one row for each scheme."""
        return self.scheme, self.chunk_id


class ChunksFound(msgspec.Struct, frozen=True, tag="chunks_found"):
    """`cursor` is where to continue, None at the end. `garbage_bytes` is the size of the unreferenced chunks that this
    page skipped."""

    chunks: tuple[ListedChunk, ...]
    cursor: bytes | None
    garbage_bytes: int = 0


class NamedChunksFound(msgspec.Struct, frozen=True, tag="named_chunks_found"):
    """The chunks for the first `answered` ids of the query."""

    chunks: tuple[ListedChunk, ...]
    answered: int


class SliceScansFound(msgspec.Struct, frozen=True, tag="slice_scans_found"):
    slices: tuple[SliceScan, ...]


class Reference(msgspec.Struct, frozen=True, array_like=True):
    """Some or all of the chunks that one version references under one scheme. If `upload_id` is not empty, the
    references belong to that upload in progress instead. An `ended` version exists only as a preserved version."""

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
    """`cursor` is where to continue, None at the end."""

    references: tuple[Reference, ...]
    cursor: bytes | None


class GarbageCounted(msgspec.Struct, frozen=True, tag="garbage_counted"):
    """`oldest` is the revision at which the first chunk of the page lost its last reference. `cursor` is where to
    continue, None at the end."""

    chunks: int
    oldest: int | None
    cursor: bytes | None


class SpaceFound(msgspec.Struct, frozen=True, tag="space_found"):
    """`disks_version` changes with the disks. It is 0 unless the query has `known_disks`, and below level 3."""

    space: SpaceInfo
    disks_version: int = 0


class GetHolders(Query[HoldersFound], frozen=True, tag="get_holders"):
    """Chunk rows by id; ids without a row are left out. Under a coded scheme the ids are those of fragments.

    The bucket of a chunk may have changed its scheme. So with `converted`, a chunk that has no references under
    `scheme` is returned with its row under another scheme, if that row has references.
    """

    scheme: Scheme
    chunk_ids: tuple[bytes, ...]
    converted: bool = False


class FindOrphans(Query[OrphansFound], frozen=True, tag="find_strays"):
    """Find the orphans among the chunks of a disk. A chunk is an orphan if no row, under any scheme, names the disk as
    its holder. Refused: TooManyChunks, NoSuchSpace."""

    disk_id: bytes
    chunk_ids: tuple[bytes, ...]


class ListChunks(Query[ChunksFound], frozen=True, tag="list_chunks"):
    """Referenced chunks in order of their rows after `cursor`. Refused: BadQuery, for an invalid cursor.

    A cursor is the key of a row: a scheme, and then a chunk id. A caller may change that id to skip rows.

    `slice_number` limits the query to one slice. Each of two fields makes it a **search**, whose pages may be empty:

    * `disks` selects the chunks whose rows name one of these disks, even a removed one. A stripe is listed on each page
      that has such a row.
    * `lacking` selects the chunks that lack at least this number of files. The `absent` and removed disks do not count.

    Members of earlier releases ignore these fields, and list all chunks.
    """

    cursor: bytes = b""
    limit: int = 1000
    slice_number: Annotated[int, msgspec.Meta(ge=0, lt=SLICES)] | None = None
    disks: tuple[bytes, ...] = ()
    lacking: int = 0
    absent: tuple[bytes, ...] = ()

    @property
    def may_lag(self) -> bool:
        """Whether any member may answer, without the changes of the last second. That holds for the later pages of a
        search for `lacking` files, which only makes files and is followed by a count."""
        return self.lacking > 0 and self.cursor != b""


class GetSliceScans(Query[SliceScansFound], frozen=True, tag="get_slice_scans"):
    """The progress of the scan with this number, in the slices that have reported any."""

    scan: int


class FindChunks(Query[NamedChunksFound], frozen=True, tag="find_chunks"):
    """The referenced chunks, under all schemes, that have one of these ids or a fragment with one. Only members that
    know level 3 have this query."""

    ids: tuple[bytes, ...]


class ListReferences(Query[ReferencesFound], frozen=True, tag="list_references"):
    """About `limit` references to chunks, in the order of their rows and starting after `cursor`. The references of
    versions come first, then those of uploads in progress, then those of ended versions. A version or upload with many
    references is split over several pages. With a `bucket_id`, only the keys of that bucket that begin with `prefix`
    are listed; members of earlier releases ignore both fields. Refused: BadQuery, for an invalid cursor or prefix."""

    cursor: bytes = b""
    limit: int = 10_000
    bucket_id: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    prefix: str = ""


class CountGarbage(Query[GarbageCounted], frozen=True, tag="count_garbage"):
    """Count a page of the chunks that lost their last reference before a revision. Only members that know level 4 have
    this query."""

    before: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    cursor: Annotated[bytes, msgspec.Meta(max_length=64)] = b""


class GetSpace(Query[SpaceFound], frozen=True, tag="get_space"):
    """The revision, horizon and disks of the space. `known_disks` is the `disks_version` of an earlier response, or 0.
    If that is still their version, the response leaves the disks out."""

    known_disks: int | None = None


type ChunkQuery = (
    GetHolders | FindOrphans | ListChunks | GetSliceScans | FindChunks | ListReferences | CountGarbage | GetSpace
)


type ChunkResult = (
    HoldersFound
    | OrphansFound
    | ChunksFound
    | SliceScansFound
    | NamedChunksFound
    | ReferencesFound
    | GarbageCounted
    | SpaceFound
)
