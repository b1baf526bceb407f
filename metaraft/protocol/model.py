"""Values that the metadata stores and returns: buckets, versions, parts, chunks, disks.

All are frozen msgspec structs. Rows contain them and queries return them, so a new field goes at the end, has a
default, and is named in the struct's `added` (`metaraft.protocol.levels`). Times are state time, in milliseconds since
the epoch (UTC).
"""

from typing import ClassVar, Literal

import msgspec

from metaraft.protocol.iam.model import Acl

DEFAULT_SPACE = 1
"""The only space that exists so far."""

DEFAULT_BUCKET = "default"

STEWARD_LEASE_MS = 10_000
"""A steward that has not renewed its lease for this long, in state time, may be replaced (chosen: a change of leader
takes less)."""

type ChecksumType = Literal["FULL_OBJECT", "COMPOSITE"]
type ChecksumAlgorithm = Literal[
    "MD5", "SHA256", "BLAKE3", "CRC64NVME", "CRC32", "CRC32C", "SHA1", "SHA512", "XXHASH64", "XXHASH3", "XXHASH128"
]

ADDED_ALGORITHMS = {"SHA512": 2, "XXHASH64": 2, "XXHASH3": 2, "XXHASH128": 2}
"""The checksum algorithms that came after level 1, each with the feature level that introduced it."""


COPIES_MAX = 15
"""Replicas of a chunk: nobody needs more (chosen)."""


class Replicated(msgspec.Struct, frozen=True, array_like=True, tag="copies"):
    """Scheme with n full replicas on distinct disks; W = n // 2 + 1 of them acknowledge a write."""

    n: int

    @property
    def disks(self) -> int:
        return self.n

    @property
    def write_quorum(self) -> int:
        """Disks that must have fsynced a chunk before it may be referenced."""
        return self.n // 2 + 1


class Coded(msgspec.Struct, frozen=True, array_like=True, tag="coded"):
    """Scheme with k data and m parity shards; k + 1 of them acknowledge a write."""

    k: int
    m: int

    @property
    def disks(self) -> int:
        return self.k + self.m

    @property
    def write_quorum(self) -> int:
        """Disks that must have fsynced their shard before the chunk may be referenced."""
        return self.k + 1


type Scheme = Replicated | Coded


class Checksum(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One checksum of a part or version: raw digest bytes, and what they cover."""

    value: bytes
    type: ChecksumType = "FULL_OBJECT"


class ChunkRef(msgspec.Struct, frozen=True, array_like=True):
    """`length` bytes of a chunk, starting at `offset`. `chunk_bytes` is the length of the whole chunk."""

    chunk_id: bytes
    offset: int
    length: int
    chunk_bytes: int


class Part(msgspec.Struct, frozen=True, array_like=True):
    """A range of an object's bytes with its own digests."""

    size: int
    md5: bytes
    chunks: tuple[ChunkRef, ...]
    scheme: Scheme
    checksums: dict[ChecksumAlgorithm, Checksum] = {}


class Inline(msgspec.Struct, frozen=True, array_like=True, tag="inline"):
    """An object small enough to be stored in its version row."""

    data: bytes


class Parts(msgspec.Struct, frozen=True, array_like=True, tag="parts"):
    """An object stored in chunks."""

    parts: tuple[Part, ...]


class DeleteMarker(msgspec.Struct, frozen=True, array_like=True, tag="delete_marker"):
    """A version that marks its key as deleted."""


class Assembled(msgspec.Struct, frozen=True, array_like=True, tag="assembled"):
    """An object completed from an upload. Its parts stay in rows of their own, under the upload's id. `parts` has the
    number and size of each, in order: enough to find the part for an offset."""

    upload_id: bytes
    parts: tuple[tuple[int, int], ...]


type Body = Inline | Parts | DeleteMarker | Assembled


class Version(msgspec.Struct, frozen=True, array_like=True):
    """One version of an object. The state machine sets `revision` and `created_ms` at the commit. `etag` is S3's,
    without quotes; `headers` are the standard ones stored with an object (Content-Encoding, Cache-Control, ...) in
    lower case; `user_metadata` has no `x-amz-meta-` prefix. `null`: created while its bucket's versioning was not
    enabled; its version id is `null`, else the encoded revision. `acl` None: only the owner has access."""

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

    added: ClassVar = {"acl": 2}


class Which(msgspec.Struct, frozen=True, array_like=True):
    """One version of a key: by its revision, or (None) its null version."""

    revision: int | None = None


class Upload(msgspec.Struct, frozen=True, array_like=True):
    """A multipart upload in progress, with the properties of its future object. `generation` rises with every change of
    its parts. `checksum` is what the client requested: the algorithm, and what the object's checksum will cover."""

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

    added: ClassVar = {"acl": 2}


class PartHead(msgspec.Struct, frozen=True, array_like=True):
    """Everything about a part of an upload, or of the object completed from it, except its chunks. `etag` has no
    quotes. `references` is the number of its chunk references."""

    number: int
    created_ms: int
    etag: str
    size: int
    md5: bytes
    scheme: Scheme
    references: int
    checksums: dict[ChecksumAlgorithm, Checksum] = {}


class UploadedPart(msgspec.Struct, frozen=True, array_like=True):
    """A part with its chunks."""

    head: PartHead
    chunks: tuple[ChunkRef, ...]


type Versioning = Literal["off", "enabled", "suspended"]


class Bucket(msgspec.Struct, frozen=True, array_like=True):
    """A bucket. Its id is never reused, even if the name is. `region` is the one its owner chose; empty: none."""

    name: str
    bucket_id: int
    space: int
    created_ms: int
    owner: str
    scheme: Scheme
    versioning: Versioning = "off"
    region: str = ""

    added: ClassVar = {"region": 2}


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """Exact counters, updated in the same transaction as the objects."""

    bytes: int = 0
    objects: int = 0


class Disk(msgspec.Struct, frozen=True, array_like=True):
    """A registered disk. `disk_id` is 16 random bytes, generated when the disk was prepared.

    `state`: a `draining` disk gets no new chunks, and the steward moves its replicas to others. `address`: where its
    daemon is reached if the configuration does not name the node. `down_since_ms`: the state time since when the daemon
    does not respond, if the steward has found it down. `seat`: what placement knows the disk by, if not by its id: the
    first disk in its place. So a replaced disk gets the same chunks as the one before.
    """

    disk_id: bytes
    node: str
    zone: str
    weight: int
    state: Literal["active", "draining", "removed"] = "active"
    address: str = ""
    down_since_ms: int | None = None
    seat: bytes = b""

    added: ClassVar = {"address": 2, "down_since_ms": 2, "seat": 2}


class UnderReplicated(msgspec.Struct, frozen=True, array_like=True):
    """Referenced chunks with fewer replicas than their scheme requires. Stored from the replacement of a disk, or a
    first count, at the revision `since`, until a count finds none. `chunks` None: not counted yet. `lost`: those
    without any replica. `grown`: the newest revision at which chunks got a scheme with more replicas than they had; an
    earlier count does not cover them."""

    since: int
    chunks: int | None = None
    lost: int = 0
    grown: int = 0


class RepairProgress(msgspec.Struct, frozen=True, array_like=True):
    """How far the steward is with bringing all replicas to where they belong.

    `disks` identifies the disks, with their weights and states, that the work is done for. `step`: what is being done;
    `done` if nothing is left for these disks. `cursor`: where the step continues after a change of steward. `checked`
    chunks of `chunks` were looked at in this step; `made` and `made_bytes` count replicas since `started_ms`, `left`
    and `left_bytes` those to be made. `draining`: how many chunks each draining disk still has. `garbage_bytes`: size
    of the chunks without references, each counted once.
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


class Chunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk row: the disks that hold it and its number of references (key: space, scheme, chunk id). `zero_since` is
    the revision at which the count fell to 0, else None. `garbage`: marked as garbage; it is below the horizon and
    may be deleted from the disks already, so only new acknowledgements make it usable again."""

    size: int
    count: int
    zero_since: int | None
    holders: tuple[bytes, ...]
    garbage: bool = False


class SpaceInfo(msgspec.Struct, frozen=True, array_like=True):
    """A space's present revision, horizon and disks: what a writer needs before it stores chunks. `under_replicated` is
    None if no chunk is known to be, `repair` if the steward has not reported yet. `converting`: versions or uploads may
    have another scheme than their bucket."""

    space: int
    revision: int
    horizon: int
    disks: tuple[Disk, ...]
    under_replicated: UnderReplicated | None = None
    repair: RepairProgress | None = None
    converting: bool = False
