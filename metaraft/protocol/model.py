"""Values that the metadata stores and returns: buckets, versions, parts, chunks, disks.

All are frozen msgspec structs. Rows contain them and queries return them, so a new field goes at the end, has a
default, and is named in the struct's `added` (`metaraft.protocol.levels`). Times are state time, in milliseconds since
the epoch (UTC).
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import cached_property, lru_cache
from itertools import accumulate, starmap
from operator import itemgetter
from typing import ClassVar, Literal, Self

import msgspec

from cluster.limits import MIB
from metaraft.protocol.clock import Clock
from metaraft.protocol.compression import NO_COMPRESSION, Compression, Frames
from metaraft.protocol.encryption import BucketEncryption, Encryption
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.iam.rates import Rates
from metaraft.protocol.locks import BucketLock, Lock
from metaraft.protocol.originals import NULL_VERSION_ID, REVISION_DIGITS, revision_from_version_id, version_id
from metaraft.protocol.replication import Delivery, VersionOrigin, VersionReplication

DEFAULT_SPACE = 1
"""The id of the cluster's only space. A space is the set of buckets and chunks that share one sequence of revisions."""

DEFAULT_BUCKET = "default"

STEWARD_LEASE_MS = 10_000
"""The duration of the steward's lease, measured on the cluster clock (state time). A steward that has not renewed its
lease for this long may be replaced. The value is longer than a change of the Raft leader takes."""

type ChecksumType = Literal["FULL_OBJECT", "COMPOSITE"]
type ChecksumAlgorithm = Literal[
    "MD5", "SHA256", "BLAKE3", "CRC64NVME", "CRC32", "CRC32C", "SHA1", "SHA512", "XXHASH64", "XXHASH3", "XXHASH128"
]

ADDED_ALGORITHMS = {"SHA512": 2, "XXHASH64": 2, "XXHASH3": 2, "XXHASH128": 2}
"""The checksum algorithms that came after level 1, each with the feature level that introduced it."""


COPIES_MAX = 15
"""The maximum number of replicas of a chunk. No practical setup needs more."""


class Replicated(msgspec.Struct, frozen=True, array_like=True, tag="copies", repr_omit_defaults=True, gc=False):
    """The redundancy scheme that stores n full replicas on distinct disks of a pool. A write needs W = n // 2 + 1
    acknowledgements."""

    n: int
    pool: int = 0

    added: ClassVar = {"pool": 3}

    @property
    def disks(self) -> int:
        return self.n

    @property
    def files_per_drive_max(self) -> int:
        """The maximum number of replicas of one chunk that should be placed on the same drive."""
        return 1

    @property
    def write_quorum(self) -> int:
        """The number of disks that must have fsynced a chunk before an object may reference it."""
        return self.n // 2 + 1


class ErasureCoded(msgspec.Struct, frozen=True, array_like=True, tag="coded", repr_omit_defaults=True):
    """The erasure coding scheme that stores k data fragments and m parity fragments on the disks of a pool. Any k
    fragments can reconstruct the chunk."""

    k: int
    m: int
    pool: int = 0

    added: ClassVar = {"pool": 3}

    @property
    def disks(self) -> int:
        return self.k + self.m

    @property
    def files_per_drive_max(self) -> int:
        return self.m

    @property
    def write_quorum(self) -> int:
        """The minimum number of disks on which an erasure-coded chunk can be durable: two disks that each store k
        fragments, so that either disk may fail."""
        return 2


type Scheme = Replicated | ErasureCoded

CODING_LEVEL = 3
"""The feature level that introduced erasure coding."""

POOLS = range(64)
"""The range of disk pool numbers that a row key can encode. Pool 0 has the disks that belong to no storage class."""

FRAGMENTS_MAX = 16
"""The maximum number of fragments of an erasure-coded chunk. With this many fragments, the disks' acknowledgements for
a 5 GiB object nearly reach the size limit of a command."""

CODED_BYTES_MIN = MIB
"""The minimum size of a part for erasure coding. Smaller parts are replicated, because each fragment costs a file, a
sync and a row."""


def invalid_erasure_scheme_reason(scheme: ErasureCoded) -> str | None:
    """Return the reason why an erasure coding scheme is invalid in any cluster, or None if it is valid."""
    if scheme.k >= 2 and 1 <= scheme.m <= scheme.k and scheme.disks <= FRAGMENTS_MAX:
        return None
    rule = f"at least 2 data fragments, 1 to as many parity fragments, and at most {FRAGMENTS_MAX} together"
    return f"a coding has {rule}; {scheme.k}+{scheme.m} does not"


def is_valid_scheme(scheme: Scheme, level: int = CODING_LEVEL) -> bool:
    """Return whether the scheme is valid in metadata rows at the given feature level."""
    if scheme.pool not in POOLS:
        return False
    if isinstance(scheme, ErasureCoded):
        return level >= CODING_LEVEL and invalid_erasure_scheme_reason(scheme) is None
    return 0 < scheme.n <= 255


def scheme_for_part(scheme: Scheme, part_bytes: int) -> Scheme:
    """Return the scheme that is actually used for a part of `part_bytes` when `scheme` is configured. Parts that are
    too small for erasure coding get enough replicas to survive the loss of the same number of disks."""
    if isinstance(scheme, ErasureCoded) and part_bytes < CODED_BYTES_MIN:
        return Replicated(scheme.m + 1, scheme.pool)
    return scheme


@lru_cache(maxsize=256)
def parse_scheme(data: bytes) -> Scheme:
    """Decode a redundancy scheme from a row key, or from the cursor of a chunk listing."""
    kind, first, second = data
    return Replicated(first, kind >> 2) if kind & 1 else ErasureCoded(first, second, kind >> 2)


class StorageClass(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A storage class other than STANDARD. It never changes, so versions and uploads keep a copy of it."""

    name: str
    scheme: Scheme
    archive: bool = False


class DefinedClass(msgspec.Struct, frozen=True, array_like=True):
    """A defined storage class with its usage (a CLASS row): the total size and number of its versions, and the number
    of its uploads."""

    storage_class: StorageClass
    bytes: int = 0
    objects: int = 0
    uploads: int = 0


class Checksum(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One checksum of a part or version. `value` is the raw digest, or empty if the digest is stored only in encrypted
    form. `type` states whether it covers the full object or is composed of part checksums."""

    value: bytes
    type: ChecksumType = "FULL_OBJECT"


class ChunkRef(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A reference to `length` bytes of a chunk's content, starting at `offset`.

    `stored` is the length of the entire chunk, or its frame index if the chunk is compressed. The frame index is
    deliberately not a separate new field, which an older release would ignore. An older release must fail to decode the
    reference, or it would return compressed bytes as content.
    """

    chunk_id: bytes
    offset: int
    length: int
    stored: int | Frames

    @property
    def frames(self) -> Frames | None:
        return None if isinstance(self.stored, int) else self.stored

    @property
    def chunk_bytes(self) -> int:
        """The stored length of the entire chunk, after compression."""
        return self.stored if isinstance(self.stored, int) else self.stored.chunk_bytes

    @property
    def content_bytes(self) -> int:
        """The uncompressed length of the entire chunk."""
        return self.stored if isinstance(self.stored, int) else self.stored.content_bytes

    @property
    def saved_bytes(self) -> int:
        """This reference's share of the bytes that compression saves in the chunk. It is rounded up, so it is 0 only if
        the chunk is not compressed."""
        return self.length - self.length * self.chunk_bytes // self.content_bytes


class Part(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A contiguous range of an object's bytes, with its own digests.

    `seal` has the wrapped key of an encrypted part. `compressed` means that all its chunks went through the compressor,
    which may have left them uncompressed. So the steward does not try to compress such a part again.
    """

    size: int
    md5: bytes
    chunks: tuple[ChunkRef, ...]
    scheme: Scheme
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    seal: bytes = b""
    compressed: bool = False

    added: ClassVar = {"seal": 3, "compressed": 4}

    @property
    def saved_bytes(self) -> int:
        """The number of bytes that compression saves in each replica of this part."""
        return sum([ref.saved_bytes for ref in self.chunks if not isinstance(ref.stored, int)])


class Inline(msgspec.Struct, frozen=True, array_like=True, tag="inline", gc=False):
    """The body of an object that is small enough to be stored in its version row. `seal` has the wrapped key if the
    data is encrypted."""

    data: bytes
    seal: bytes = b""

    added: ClassVar = {"seal": 3}


class Parts(msgspec.Struct, frozen=True, array_like=True, tag="parts", gc=False):
    """The body of an object whose data is stored in chunks, as a list of parts."""

    parts: tuple[Part, ...]

    @property
    def compressed(self) -> bool:
        return all(part.compressed for part in self.parts)

    @property
    def saved_bytes(self) -> int:
        return sum([ref.saved_bytes for part in self.parts for ref in part.chunks if type(ref.stored) is not int])


class DeleteMarker(msgspec.Struct, frozen=True, array_like=True, tag="delete_marker"):
    """A version that marks its key as deleted."""


def pack_part_numbers_and_sizes(parts: Sequence[tuple[int, int]]) -> bytes:
    """Serialize the numbers and sizes of parts into the byte string that is authenticated with the key of an encrypted
    object."""
    return len(parts).to_bytes(4) + b"".join(starmap(struct.Struct(">IQ").pack, parts))


class AssembledBody(msgspec.Struct, frozen=True, array_like=True, dict=True, tag="assembled"):
    """The body of an object that was completed from a multipart upload.

    The parts stay in their own rows, under the upload's id. `parts` has the number and size of each part in order,
    which is enough to find the part for an offset. `compressed` means that all parts are compressed, and `saved_bytes`
    is the sum over the parts.
    """

    upload_id: bytes
    parts: tuple[tuple[int, int], ...]
    compressed: bool = False
    saved_bytes: int = 0

    added: ClassVar = {"compressed": 4, "saved_bytes": 4}

    @classmethod
    def from_parts_metadata(cls, upload_id: bytes, heads: list[PartHead]) -> Self:
        """Build the body of a completed upload from the metadata (`PartHead`) of its parts."""
        parts = tuple((head.number, head.size) for head in heads)
        return cls(upload_id, parts, all(head.compressed for head in heads), sum(head.saved_bytes for head in heads))

    @cached_property
    def part_offsets(self) -> list[int]:
        """The offset of each part in the object, followed by the size of the object."""
        return [*accumulate(map(itemgetter(1), self.parts), initial=0)]

    @cached_property
    def packed_part_numbers_and_sizes(self) -> bytes:
        """The numbers and sizes of the parts, serialized by `pack_part_numbers_and_sizes`."""
        return pack_part_numbers_and_sizes(self.parts)

    def part_indexes_in_range(self, start: int, stop: int) -> range:
        """Return the indexes in `parts` of the parts that overlap the byte range [start, stop)."""
        starts = self.part_offsets
        stop = min(stop, starts[-1])
        return range(bisect_right(starts, start) - 1, bisect_left(starts, stop)) if start < stop else range(0)

    def part_index(self, number: int) -> int | None:
        """Return the index in `parts` of the part with this part number, or None if there is no such part."""
        index = bisect_left(self.parts, (number,))
        return index if index < len(self.parts) and self.parts[index][0] == number else None


type Body = Inline | Parts | DeleteMarker | AssembledBody


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of an object. The state machine sets `revision` and `created_ms` at the commit.

    `etag` is the S3 ETag without quotes. `headers` are the standard headers that are stored with an object
    (Content-Encoding, Cache-Control, ...), with lower-case names. The names in `user_metadata` have no `x-amz-meta-`
    prefix. With `acl` None only the owner has access.

    `null` marks a version that was created while the bucket's versioning was not enabled. Its version id is `null`.
    `metaraft.protocol.originals` describes the other ids, and the versions that keep the id and date of an original.
    """

    revision: int
    created_ms: int
    size: int
    etag: str
    content_type: str
    body: Body
    headers: dict[str, str] = {}
    user_metadata: dict[str, str] = {}
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    owner: str = ""
    null: bool = True
    tags: dict[str, str] = {}
    acl: Acl | None = None
    lock: Lock | None = None
    encryption: Encryption | None = None
    replicas: VersionReplication | None = None
    storage_class: StorageClass | None = None
    restored_until_ms: int = 0
    """The time at which the latest restore of this archived version expires. It may be in the past."""
    ended: int = 0
    """For an object version that only snapshots or the bucket's history retain (a PAST row), the metadata revision at
    which it was replaced or deleted."""
    stored_id: str = ""
    arrived_ms: int = 0
    """The time at which this cluster committed the version. It is set only if `created_ms` was copied from another
    store."""
    has_given_etag: bool = False
    """Whether the ETag was copied from another store and differs from the computed ETag. Such an ETag cannot be used to
    verify the content."""
    must_encrypt: bool = False
    """Whether a restore has put the version into a bucket with default encryption, so that a rewrite encrypts it."""

    added: ClassVar = {
        "acl": 2,
        "lock": 3,
        "encryption": 3,
        "replicas": 3,
        "storage_class": 3,
        "restored_until_ms": 3,
        "ended": 3,
        "stored_id": 5,
        "arrived_ms": 5,
        "has_given_etag": 5,
        "must_encrypt": 8,
    }

    @property
    def written_ms(self) -> int:
        """The time at which this cluster stored the version."""
        return self.arrived_ms or self.created_ms

    @property
    def saved_bytes(self) -> int:
        """The number of bytes that compression saves in each replica of this version."""
        return self.body.saved_bytes if isinstance(self.body, (Parts, AssembledBody)) else 0

    @property
    def is_archived(self) -> bool:
        return self.storage_class is not None and self.storage_class.archive

    @property
    def encryption_mode(self) -> str | None:
        return None if self.encryption is None else self.encryption.mode

    @property
    def origin(self) -> VersionOrigin:
        """The identity of this version across all clusters that replicate it. The origin's `source` is empty unless the
        version was replicated from another cluster."""
        return VersionOrigin("", self.revision, self.written_ms) if self.replicas is None else self.replicas.origin

    def delivery_on_link(self, link: int) -> Delivery | None:
        """Return the version's replication state on a link (the connection of its bucket to one target), or None if the
        version is not replicated over that link."""
        return None if self.replicas is None else self.replicas.delivery_on_link(link)


class VersionSelector(msgspec.Struct, frozen=True, array_like=True):
    """Selects one version of a key by its `version_id`, or by its `revision` if no id is given. A `revision` of None
    selects the key's null version."""

    revision: int | None = None
    version_id: str = ""

    # Below feature level 5, every version id encodes a metadata revision. So an older release that ignores `version_id`
    # finds the same object version by `revision`.
    added: ClassVar = {"version_id": 1}

    @classmethod
    def from_version_id(cls, text: str) -> Self:
        """Build the selector for a version id. An id that cannot contain a revision gets the revision 0, which no
        version has."""
        return (
            cls()
            if text == NULL_VERSION_ID
            else cls(revision_from_version_id(text) if len(text) == REVISION_DIGITS else 0, text)
        )

    def matches(self, revision: int, null: bool, stored_id: str) -> bool:
        """Return whether this selector's id matches a version that was found by its revision. A null version cannot be
        selected by its revision."""
        return not null and self.version_id in ("", version_id(revision, null, stored_id))


class Upload(msgspec.Struct, frozen=True, array_like=True):
    """A multipart upload in progress, with the properties of its future object. `generation` rises with every change of
    its parts. `checksum` is what the client requested: the algorithm, and what the object's checksum will cover.
    `initiator` names the identity that created the upload, if the API recorded it."""

    upload_id: bytes
    key: str
    created_ms: int
    generation: int
    owner: str
    content_type: str
    headers: dict[str, str] = {}
    user_metadata: dict[str, str] = {}
    tags: dict[str, str] = {}
    checksum: tuple[ChecksumAlgorithm, ChecksumType] | None = None
    acl: Acl | None = None
    initiator: str = ""
    lock: Lock | None = None
    encryption: Encryption | None = None
    origin: VersionOrigin | None = None
    storage_class: StorageClass | None = None

    added: ClassVar = {"acl": 2, "initiator": 3, "lock": 3, "encryption": 3, "origin": 3, "storage_class": 3}


class PartHead(msgspec.Struct, frozen=True, array_like=True):
    """All attributes of a multipart upload's part except its chunk references. Also used for the parts of the completed
    object. `etag` has no quotes. `references` is the number of its chunk references."""

    number: int
    created_ms: int
    etag: str
    size: int
    md5: bytes
    scheme: Scheme
    references: int
    checksums: dict[ChecksumAlgorithm, Checksum] = {}
    seal: bytes = b""
    compressed: bool = False
    saved_bytes: int = 0

    added: ClassVar = {"seal": 3, "compressed": 4, "saved_bytes": 4}

    def with_chunks(self, chunks: tuple[ChunkRef, ...]) -> Part:
        return Part(self.size, self.md5, chunks, self.scheme, self.checksums, self.seal, self.compressed)


class UploadedPart(msgspec.Struct, frozen=True, array_like=True):
    """A part with its chunks."""

    head: PartHead
    chunks: tuple[ChunkRef, ...]


type Versioning = Literal["off", "enabled", "suspended"]


class Bucket(msgspec.Struct, frozen=True, array_like=True):
    """A bucket. Its id is never reused, even if the name is. `region` is the region that the owner chose, or empty."""

    name: str
    bucket_id: int
    space: int
    created_ms: int
    owner: str
    scheme: Scheme
    versioning: Versioning = "off"
    region: str = ""
    lifecycle: int = 0
    """The metadata revision at which the bucket's lifecycle rules were set, or 0 if it has none."""
    lock: BucketLock | None = None
    """The bucket's object lock configuration, or None if object lock is not enabled."""
    limited: bool = False
    """Whether a quota may apply to the bucket: its own quota, or its owner's."""
    encryption: BucketEncryption | None = None
    feed: bool = False
    """Whether the bucket's change feed is on."""
    replication: tuple[int, ...] = ()
    """The ids of the bucket's replication links, one for each target."""
    encrypts_existing: bool = False
    """Whether the steward encrypts the bucket's existing unencrypted versions with its default `encryption`."""
    cache_control: str = ""
    """The default Cache-Control header for the bucket's public objects that do not have their own."""
    edge_responses: bool = False
    """Whether edge caches may serve public reads of the bucket without contacting the origin."""
    snapshot: int = 0
    """The revision of the bucket's newest snapshot, or 0 if it has none."""
    history_ms: int = 0
    """How long the bucket's history keeps every past state, or 0 if the history is off."""
    busy: tuple[str, ...] = ()
    """The key prefixes that a running job has locked against other writes."""
    compression: Compression = NO_COMPRESSION
    rates: Rates | None = None

    added: ClassVar = {
        "region": 2,
        "lifecycle": 3,
        "lock": 3,
        "limited": 3,
        "encryption": 3,
        "feed": 3,
        "replication": 3,
        "encrypts_existing": 3,
        "cache_control": 3,
        "edge_responses": 3,
        "snapshot": 3,
        "history_ms": 3,
        "busy": 3,
        "compression": 4,
        "rates": 4,
    }


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """The total size and number of stored objects. The counters are exact, because they are updated in the same
    transaction as the objects."""

    bytes: int = 0
    objects: int = 0


class Disk(msgspec.Struct, frozen=True, array_like=True):
    """A registered disk. `disk_id` is 16 random bytes, generated when the disk was prepared.

    A disk whose `state` is `draining` gets no new chunks, and the steward moves its replicas to other disks. `address`
    is the address of the daemon, for a node that the configuration does not list. `down_since_ms` is the state time
    since which the daemon has not responded, if the steward has found the daemon down.

    If `seat` is not empty, placement hashes the seat instead of the id. The seat is the id of the first disk in a chain
    of replacements, so a replacement gets the same chunks as the disk that it replaces. `pool` is the pool number of
    the disk's storage class. `capacity` is in bytes, 0 for the entire drive, and None if it was never recorded. Disks
    of a zone that have the same non-empty `drive` label share a drive.
    """

    disk_id: bytes
    node: str
    zone: str
    weight: int
    state: Literal["active", "draining", "removed"] = "active"
    address: str = ""
    down_since_ms: int | None = None
    seat: bytes = b""
    pool: int = 0
    capacity: int | None = None
    drive: bytes = b""

    added: ClassVar = {"address": 2, "down_since_ms": 2, "seat": 2, "pool": 3, "capacity": 5, "drive": 5}


class UnderReplicated(msgspec.Struct, frozen=True, array_like=True):
    """The number of referenced chunks that have fewer replicas than their scheme requires.

    The row is created at the revision `since`, by the replacement of a disk or by the first replica scan that finds
    such chunks. It stays until a scan finds none. `chunks` is None until a scan has counted the chunks. `lost` counts
    the chunks without any replica. `grown` is the newest revision at which chunks got a scheme with more replicas than
    they had; a scan that started earlier does not cover these chunks.
    """

    since: int
    chunks: int | None = None
    lost: int = 0
    grown: int = 0


REPLICA_SCAN_LEVEL = 6
"""The feature level from which the duration of a replica scan is stored, and a replica scan can be limited to some
disks."""

OUTAGES_LEVEL = 7
"""The feature level from which a replica scan finds out whether the chunks can do without the disks that are down."""

type Outages = tuple[tuple[bytes, int], ...]
"""The id and the `down_since_ms` of disks that are down. The time distinguishes an outage from the next one."""


class RepairScan(msgspec.Struct, frozen=True, array_like=True):
    """The parameters of one pass of the stewards over the chunk rows, in one `step` of a repair.

    * `chunks` selects all chunks, the under-replicated chunks (`short`), or the chunks on draining disks.
    * `places_all` requests that the placement of every chunk is computed.
    * `spare_max` excludes the chunks that can still survive the loss of more than this many files.
    * `after_second_failure` gives priority to the chunks that lack two or more files.
    * `number` is the revision at which the scan was divided among the stewards.
    * `failures` counts the disks that were absent or removed when the scan started.
    * `disks` limits a replica scan to the files on these disks. Such a scan only determines whether any file is
      missing.
    * `outages` has the disks that were down when a replica scan started.
    """

    step: Literal["counting", "restoring", "moving"]
    chunks: Literal["all", "short", "draining"] = "all"
    places_all: bool = False
    spare_max: int | None = None
    after_second_failure: bool = False
    number: int = 0
    failures: int = 0
    disks: tuple[bytes, ...] = ()
    outages: Outages = ()

    added: ClassVar = {"disks": REPLICA_SCAN_LEVEL, "outages": OUTAGES_LEVEL}


class RepairProgress(msgspec.Struct, frozen=True, array_like=True):
    """The steward's progress in restoring replicas and moving them to their disks.

    * `disks` identifies the set of disks, with their weights and states, that this progress applies to.
    * `step` is the current step, or `done` if no work is left for these disks. `counting` is the replica scan.
    * `cursor` is the position at which the next steward continues the step.
    * `checked` counts the chunks that this step has examined, out of `chunks`. `chunks` is 0 until the replica scan has
      finished, and `left`, `draining` and `fragile` are estimates until then.
    * `made` and `made_bytes` count the replicas created since `started_ms`.
    * `left` and `left_bytes` count the replicas that are still to be created. If only `left_bytes` is 0, the repair has
      exceeded its estimate, and the remainder is unknown until the next replica scan.
    * `draining` has the number of chunks that each draining disk still holds. It is an estimate while they move.
    * `garbage_bytes` is the size of the chunks without references, with each chunk counted once.
    * `crowded` is the number of chunks whose replicas shared a host or a drive at the last replica scan.
    * `fragile` is the number of readable chunks that would not have survived the loss of a zone at the last replica
      scan, apart from chunks whose scheme is a single copy.
    * `scan` is the work that all stewards must do in their slices.
    * `unanswered` lists the running daemons that did not respond in time, and so left the last replica scan incomplete.
    * `count_ms` is the duration of the last uninterrupted replica scan of all chunks.
    * `tolerated` has the outages during the last replica scan, if no chunk was fragile even without those disks.

    A replica scan of only some disks leaves the step `done` and `changed_ms` unchanged.
    """

    disks: bytes
    step: Literal["counting", "restoring", "moving", "done"]
    started_ms: int
    changed_ms: int
    cursor: bytes = b""
    chunks: int = 0
    checked: int = 0
    made: int = 0
    made_bytes: int = 0
    left: int = 0
    left_bytes: int = 0
    draining: dict[bytes, int] = {}
    garbage_bytes: int = 0
    crowded: int = 0
    fragile: int = 0
    scan: RepairScan | None = None
    unanswered: tuple[str, ...] = ()
    count_ms: int = 0
    tolerated: Outages = ()

    added: ClassVar = {
        "crowded": 3,
        "fragile": 3,
        "scan": 4,
        "unanswered": 4,
        "count_ms": REPLICA_SCAN_LEVEL,
        "tolerated": OUTAGES_LEVEL,
    }


class Chunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A chunk row: the disks that hold the chunk, and its number of references (key: space, scheme, chunk id).

    `zero_since` is the revision at which the count fell to 0, or None while the chunk is referenced. `garbage` is set
    when `MarkGarbage` finds `zero_since` below the garbage collection horizon. The disks may already have deleted such
    a chunk, so it becomes usable again only when disks acknowledge storing it again. `stripe` is empty, or for a
    fragment the id of the chunk that it encodes.
    """

    size: int
    count: int
    zero_since: int | None
    holders: tuple[bytes, ...]
    garbage: bool = False
    stripe: bytes = b""

    added: ClassVar = {"stripe": 3}


class Stripe(msgspec.Struct, frozen=True, array_like=True):
    """The metadata row of an erasure-coded chunk: the chunk's length, its reference count, and the ids of its fragments
    in order."""

    size: int
    count: int
    fragments: tuple[bytes, ...]


class SpaceInfo(msgspec.Struct, frozen=True, array_like=True):
    """The current revision, garbage collection horizon and disks of a space (the cluster's set of buckets and chunks).
    A writer needs them before it stores chunks.

    `under_replicated` is None if no chunk is known to lack replicas. `repair` is None if the steward has not reported
    yet. `converting` is True if some versions or uploads may have another scheme than their bucket. `clock` is None
    below level 3. A restored cluster is `paused` until `trilith resume`.
    """

    space: int
    revision: int
    horizon: int
    disks: tuple[Disk, ...]
    under_replicated: UnderReplicated | None = None
    repair: RepairProgress | None = None
    converting: bool = False
    clock: Clock | None = None
    classes: dict[str, DefinedClass] = {}
    paused: bool = False
    level: int = 0  # the cluster's feature level; members whose release supports only levels up to 3 report 0
    collected_ms: int = 0  # the date of the last round of garbage collection; 0 below level 7
    standbys: int = 0
    fenced_by: str = ""  # the standby that has replaced the cluster
    is_handing_over: bool = False  # whether that standby has yet to report the end of its promotion
    awaited_standbys: tuple[str, ...] = ()  # the standbys that must call before the cluster serves after its start
