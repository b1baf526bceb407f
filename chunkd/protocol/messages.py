"""Messages between chunk client and chunk daemon: method numbers and frame bodies.

PUT, GET and GET_MANY are transfers, each on its own connection:

* PUT: `PutRequest`, then `PutResponse`. If the response has `needed` set, `length` raw bytes follow, and then an empty
  response once the chunk is durable. Otherwise the daemon already has a valid, durable replica. For a chunk of up to
  `EAGER_BYTES_MAX`, the raw bytes follow the request immediately, and the only response is the empty one.
* GET: `GetRequest`, then `GetResponse` and the raw bytes of the complete blocks that cover the range. If the response
  has `as_file` set, the open chunk file is passed instead, and the reader reads the blocks from it (see
  `cluster.rpc.streams`).
* GET_MANY: `GetManyRequest`, then a list of `BatchEntry` and the raw bytes of the chunks that were read.

Requests with `background` set, GET_MANY, COPY_FROM and COPY_MANY wait for the disk's budget (`chunkd.budget`).

PUT_SMALL and GET_SMALL are calls that carry up to `CALL_BYTES_MAX` of a chunk in their bodies, because a transfer is
too expensive for so few bytes. PUT_SHARED is a call that passes the client's shared memory instead of the bytes (see
`cluster.rpc.shared_memory`).

The other methods are calls with small bodies. The frame carries the space. The receiver validates every field.
`disk_id` is the disk that the caller expects: a daemon with another disk refuses the request (WrongDisk).
"""

from enum import IntEnum
from typing import Annotated, Literal

import msgspec

from cluster.errors import WireError
from cluster.limits import KIB, MIB
from cluster.volumes import Volume

EAGER_BYTES_MAX = 256 * KIB
"""In a PUT, the bytes of a chunk up to this size follow the request immediately, without waiting for a response. Such
PUTs come from repair."""

SEND_WITHOUT_WAITING_BYTES_MAX = 3 * MIB
"""A chunk up to this size is sent without waiting for the daemon to request it. That saves a round trip and a thread
call, but wastes the transfer if the daemon already has the chunk."""

PUT_PIECE_BYTES = 4 * MIB
"""How many bytes of a PUT a daemon receives before it writes them. It can refuse the rest between two such pieces."""

CALL_BYTES_MAX = 256 * KIB
"""Maximum bytes of chunk data in one call. The limit is low because other calls on the connection wait behind it."""


IDS_MAX = 10_000
"""Maximum number of chunk ids in one call, which amounts to 320 KiB."""

BATCH_CHUNKS_MAX = 256
BATCH_BYTES_MAX = 4 * MIB
"""Maximum size of a batch of chunks that is copied with one sync."""

RELAY_KEPT_S = 10.0
"""How long a daemon keeps a message that it relays between API processes."""

TRACE_TOPIC = "trace"
"""The topic of the chunk daemons' message relay in which clients that follow the live request trace announce
themselves."""

type ChunkId = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
type ChunkIds = Annotated[tuple[ChunkId, ...], msgspec.Meta(max_length=IDS_MAX)]
type Batch = Annotated[tuple[ChunkId, ...], msgspec.Meta(max_length=BATCH_CHUNKS_MAX)]
type Revision = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
type Count = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
type DiskState = Literal["ok", "full", "failed", "read_only"]
type Verdict = Literal["good", "bad", "missing"]


class Method(IntEnum):
    """The RPC methods of the `chunkd` service."""

    PUT = 1
    GET = 2
    HAVE = 3
    STAT = 4
    RENEW = 5
    DELETE = 6
    LIST = 7
    COPY_FROM = 8
    REPORT = 9
    STATUS = 10
    PRESENT = 11
    FILES = 12
    SET_CAPACITY = 13
    NOTE_SHORT = 14
    NEXT_SHORT = 15
    PUT_SMALL = 16
    GET_SMALL = 17
    VERIFY = 18
    NOTE_READ = 19
    HOST_KEYS = 20
    WORKER_REPORTS = 21
    COPY_MANY = 24
    GET_MANY = 25
    RELAY = 26
    UNDELETE = 27
    PUT_SHARED = 28
    INSPECT = 29
    POSITIONS = 31
    LOGS = 40


class PutRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to store a chunk. The hash list precedes the data, so it is verified before any byte is written.

    If `cached` is false, readers prefer another replica, so this replica need not stay in the page cache.

    If `is_sent` is true, the bytes follow without waiting for the `PutResponse`. The daemon may then store them first,
    and respond that they are not needed.
    """

    chunk_id: ChunkId
    length: Count
    hashes: bytes
    seen: Revision
    disk_id: bytes
    as_file: bool = False  # unused, like `file_offset` and `tail`; they keep the positions of the later fields
    cached: bool = True
    file_offset: Count = 0
    tail: bytes = b""
    background: bool = False
    is_sent: bool = False
    uploads: Count = 0  # see `SmallPutRequest.uploads`


class PutResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to a `PutRequest`: whether the client must send the chunk's bytes."""

    needed: bool


class GetRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to read a range of a chunk.

    A `length` of None reads to the end of the chunk. `with_hashes` requests the hash list too. `as_file` asks the
    daemon to pass the open file instead of sending the bytes.
    """

    chunk_id: ChunkId
    offset: Count
    length: Count | None
    with_hashes: bool
    as_file: bool = False
    ahead: ChunkIds = ()  # unused; it keeps the position of `background`
    background: bool = False


class GetResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to a `GetRequest`: the length of the entire chunk and, if requested, its hash list. The client verifies
    both. If `as_file` is true, the open file follows instead of the bytes."""

    length: Count
    hashes: bytes
    as_file: bool = False


type Place = tuple[Count, bytes, Count]
"""Where a packed chunk is: the number and the salt of its pack, and the offset of the chunk's first byte there."""


class SmallPutRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to store a small chunk, including its bytes. The daemon responds once the chunk is durable. The
    response is the chunk's `Place`, or empty."""

    chunk_id: ChunkId
    hashes: bytes
    seen: Revision
    disk_id: bytes
    data: memoryview
    uploads: Count = 0  # how many similar uploads the caller is running per disk (`chunkd.put_groups`)


class SharedPutRequest(SmallPutRequest, frozen=True, array_like=True):
    """Request to store a chunk from shared memory.

    The chunk starts with `length` bytes at `offset` of the passed memory. `data` has the rest of the chunk, and must
    start at a block boundary. For `cached`, see `PutRequest`. `fingerprints` are those of the `length` bytes with
    `seed` (`chunkd.protocol.fingerprints`), or empty.
    """

    offset: Count = 0
    length: Count = 0
    cached: bool = True
    fingerprints: bytes = b""
    seed: Annotated[int, msgspec.Meta(ge=0)] = 0


class SmallGetResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to GET_SMALL: the fields of `GetResponse`, the complete blocks that cover the range, and the place of a
    packed chunk."""

    length: Count
    hashes: bytes
    data: memoryview
    place: Place | None = None


class HasChunksRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to check which of these chunks exist. For UNDELETE, the daemon first restores the deleted chunks whose
    bytes are still on the disk."""

    ids: ChunkIds
    disk_id: bytes


class RenewRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to acknowledge existing chunks again, with `seen` as the metadata revision that the writer has read. This
    protects them from garbage collection."""

    ids: ChunkIds
    seen: Revision
    disk_id: bytes


class DeleteRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to delete each chunk whose puts and renewals all carried a metadata revision (`seen`) below the garbage
    collection `horizon`.

    A request without ids only sends the horizon, which lets the daemon forget old acknowledgements.
    """

    ids: ChunkIds
    horizon: Revision
    disk_id: bytes


class ChunkResults(msgspec.Struct, frozen=True, array_like=True):
    """Response with one boolean for each requested chunk id, in order."""

    results: tuple[bool, ...]


class ChunkRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request that refers to a single chunk, used by STAT and REPORT."""

    chunk_id: ChunkId
    background: bool = False


class ChunkStat(msgspec.Struct, frozen=True, array_like=True):
    """Length and hash list from a chunk's header; the client verifies them against the id."""

    length: Count
    hashes: bytes


class ListRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to list at most `limit` chunk ids greater than `after`, in order."""

    after: Annotated[bytes, msgspec.Meta(max_length=32)]
    limit: Annotated[int, msgspec.Meta(ge=1, le=IDS_MAX)]


class ChunkPage(msgspec.Struct, frozen=True, array_like=True):
    """A page of ids, and whether more follow."""

    ids: tuple[ChunkId, ...]
    more: bool


class CopyRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to copy a chunk from the daemon named `source`. `address` is that daemon's address; if it is empty, the
    configured address is used."""

    chunk_id: ChunkId
    source: str
    seen: Revision
    disk_id: bytes
    address: str = ""


class CopyManyRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to copy a batch of chunks from another daemon (see `CopyRequest`). The response lists the error of each
    chunk, or None if the chunk is durable."""

    ids: Batch
    source: str
    seen: Revision
    disk_id: bytes
    address: str


class GetManyRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to read a batch of entire chunks."""

    ids: Batch


class BatchEntry(msgspec.Struct, frozen=True, array_like=True):
    """The length and hash list of a chunk in a batch, or the error that prevented reading it."""

    length: Count = 0
    hashes: bytes = b""
    error: WireError | None = None


class ReportResponse(msgspec.Struct, frozen=True, array_like=True):
    """Result of the daemon's verification of a replica."""

    verdict: Verdict


class VerifyRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to verify replicas immediately (VERIFY, INSPECT)."""

    ids: ChunkIds
    disk_id: bytes


class ReadReport(VerifyRequest, frozen=True, array_like=True):
    """Reports chunks that clients have read, so that the daemon verifies its replicas later (NOTE_READ). `ids` get
    the routine verification (`chunkd.verifier`)."""

    spot_checks: ChunkIds = ()


class InspectedReplica(msgspec.Struct, frozen=True, array_like=True):
    """The result of verifying a replica, and the absolute path of its file, which is empty if the replica is missing.
    `offset` is the position of the chunk's first byte in that file.

    The response to INSPECT is a list of these. Like `Verdicts`, it may cover only the first ids of the request.
    """

    verdict: Verdict
    path: bytes = b""
    offset: Count = 0
    is_packed: bool = False


class Verdicts(msgspec.Struct, frozen=True, array_like=True):
    """Response to VERIFY: `good`, `bad` or `missing` for each verified chunk, in request order. It may cover only the
    first ids of the request; the caller then sends the remaining ids again."""

    verdicts: tuple[Verdict, ...]


class CurrentRevisionRequest(msgspec.Struct, frozen=True, array_like=True):
    """Sends a daemon the current metadata revision. `boot` is an id that changes at each start of the daemon. The
    sender got it from a status response before reading the revision, which proves that the revision was read after that
    start.

    `level` is the cluster's feature level. Only a daemon of release 0.5.0 reads it, to decide whether it writes packs.
    """

    boot: bytes
    revision: Revision
    level: Count = 0


class FilesRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request for the size and age of replicas."""

    ids: ChunkIds
    disk_id: bytes


class ReplicaFile(msgspec.Struct, frozen=True, array_like=True):
    """The size and age of a replica. `age_s` counts from when it was written, or from the daemon's start if that was
    later."""

    bytes: int
    age_s: float


class ReplicaFiles(msgspec.Struct, frozen=True, array_like=True):
    """Response to a `FilesRequest`: one entry per id, in order, with None for a missing replica."""

    files: tuple[ReplicaFile | None, ...]


class ReplicaPositions(msgspec.Struct, frozen=True, array_like=True):
    """Response to POSITIONS: a sort key for each id of a `FilesRequest`, or None if the disk is not on a hard drive."""

    positions: list[tuple[int, int]] | None


class CapacityRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to limit the total size of the disk's chunk files; 0 means no limit."""

    bytes_max: Count
    disk_id: bytes


class ReportUnderReplicatedRequest(msgspec.Struct, frozen=True, array_like=True):
    """Reports under-replicated chunks to a daemon, which keeps their ids until the steward repairs them. `dropped`
    means that the list is incomplete, because the writer had more such chunks than it could remember."""

    ids: ChunkIds
    dropped: bool


class NextUnderReplicatedRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request for the oldest chunks reported as under-replicated. The daemon first forgets the ids in `done`, and
    responds with a `ChunkPage`.

    `counted` is the value that `NodeStatus.short_dropped` had at the start of a replica scan that has since finished.
    `scanned_boot` clears `NodeStatus.is_unscanned` if it is the daemon's `boot`.
    """

    done: ChunkIds
    counted: int = 0
    scanned_boot: bytes = b""


class StatusRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request for the daemon's status.

    `workers` is the caller's report on its background work, which the daemon only forwards. `is_last` means that the
    caller is shutting down cleanly.
    """

    workers: bytes = b""
    is_last: bool = False


class WorkerReport(msgspec.Struct, frozen=True, array_like=True):
    """The report on its background workers that a process sent with its last status poll, `age_s` seconds ago."""

    process: str
    age_s: float
    workers: bytes


class RelayRequest(msgspec.Struct, frozen=True, array_like=True):
    """Request to the daemon's message relay: publish `body`, unless it is empty, to the topic `to`, and then read new
    messages from `topic`. `boot` and `after` say where to continue reading, and are the `boot` and `last` of the
    previous `RelayPage`."""

    to: Annotated[str, msgspec.Meta(max_length=64)] = ""
    body: Annotated[bytes, msgspec.Meta(max_length=4 * MIB)] = b""
    topic: str = ""
    boot: bytes = b""
    after: Count = 0


class RelayedMessage(msgspec.Struct, frozen=True, array_like=True):
    """A relayed message, which the process `sender` published `age_s` seconds ago."""

    sender: str
    age_s: float
    body: bytes


class RelayPage(msgspec.Struct, frozen=True, array_like=True):
    """A page of relayed messages, up to message number `last`. `has_gap` means that messages may have been lost since
    the previous page."""

    boot: bytes
    last: int
    messages: list[RelayedMessage]
    has_gap: bool
    more: bool


class CorruptReplica(msgspec.Struct, frozen=True, array_like=True):
    """A replica that is in quarantine or missing."""

    space: int
    chunk_id: ChunkId


class PollerReport(msgspec.Struct, frozen=True, array_like=True):
    """A daemon's report on the processes that poll it.

    * `apis` and `stewards` are the processes in the daemon's configuration.
    * `heard` has the names of all processes that poll the daemon.
    * `is_complete` means that the daemon has run long enough for every running process to have polled it.
    * `folders` maps the names of the daemon and the members to their folders, and the empty name to this host's cluster
      folder.
    * `stopped` lists the processes that shut down cleanly and have not restarted.
    * `command` is the `trilith` command that runs the daemon's host.
    """

    apis: tuple[str, ...] = ()
    stewards: tuple[str, ...] = ()
    heard: tuple[str, ...] = ()
    is_complete: bool = False
    folders: dict[str, str] = {}
    stopped: tuple[str, ...] = ()
    command: str = ""


class VerifierStatus(msgspec.Struct):
    """Statistics on replica verification since a daemon's start.

    `verified` counts the replicas verified by the scrub, on request and after reads, and `corrupt` counts those found
    corrupt. Of the replicas whose chunks were read, `after_read` were verified, `waiting` are queued, and `skipped`
    exceeded the daily limit. The scrub is `scrub_late_s` behind its schedule. If it has been behind for a while,
    `scrub_per_s` is the number of replicas that it verifies per second.
    """

    verified: int = 0
    corrupt: int = 0
    after_read: int = 0
    waiting: int = 0
    skipped: int = 0
    scrub_per_s: float | None = None
    scrub_late_s: int = 0


class PackUsage(msgspec.Struct, frozen=True):
    """Statistics on the packs of a disk.

    Of their `bytes`, `trash_bytes` belong to deleted chunks that can still be restored, and `expired_bytes` await
    compaction. `compactions` counts the packs emptied since the daemon started. `error` is the reason why a pack could
    not be compacted.
    """

    packs: int = 0
    chunks: int = 0
    bytes: int = 0
    trash_bytes: int = 0
    expired_bytes: int = 0
    compactions: int = 0
    error: str = ""


class NodeStatus(msgspec.Struct, frozen=True, array_like=True):
    """The status of a daemon and its disk.

    * `boot` changes at each start of the daemon.
    * `bad` has the first 1,000 of the `bad_count` quarantined replicas. `missing` has some replicas that a reader did
      not find.
    * `nearly_full` means that garbage on the disk must be deleted soon (`cluster.limits.Limits.is_disk_nearly_full`).
    * `scrubbed_ms` is when the last complete scrub ended (0 if none has). `scrub_share` is the progress of the current
      scrub.
    * `errors` counts failed disk calls and corrupt replicas since the start.
    * `short` is the number of under-replicated chunks that writers have reported here. `short_dropped` grows whenever
      such a report is lost.
    * `volume_total` and `volume_free` are the bytes of the entire file system, regardless of the disk's capacity.
    * `loading` means that the daemon is still listing its chunks, so `chunks` is too low.
    """

    name: str
    disk_id: bytes
    boot: bytes
    state: DiskState
    reason: str
    bytes_total: int
    bytes_free: int
    chunks: int
    transfers: int
    bad: tuple[CorruptReplica, ...] = ()
    bad_count: int = 0
    missing: tuple[CorruptReplica, ...] = ()
    nearly_full: bool = False
    scrubbed_ms: int = 0
    scrub_share: float = 0.0
    bad_bytes: int = 0
    errors: int = 0
    short: int = 0
    short_dropped: int = 0
    volume: Volume = Volume()
    volume_total: int = 0
    volume_free: int = 0
    pollers: PollerReport = PollerReport()
    verifier: VerifierStatus = msgspec.field(default_factory=VerifierStatus)
    packs: PackUsage = PackUsage()
    loading: bool = False
    is_traced: bool = False
    """Whether a client is following the live request trace, as shown by a relay message in `TRACE_TOPIC`."""
    capacity: int = 0
    """The disk's capacity limit in bytes, or 0 for the entire drive."""
    drive_s: float = 0.0
    """The typical duration of a sync on the daemon's drive (`cluster.waits.TypicalSyncTimes`), or 0 if unknown."""
    folder: bytes = b""
    """The folder in which readers on the daemon's host can read its files directly (`chunkd.protocol.cached_files`).
    Empty if they must request every read from the daemon."""
    awaits_count: bool = False
    """Whether reports of under-replicated chunks were lost, and the steward has not completed a replica scan since."""
    stalled_s: float = 0.0
    """How long the oldest running read or write has been waiting for the drive, or 0 if none is slow."""
    is_unscanned: bool = False
    """Whether no steward has found the disk's files since the daemon's start (`api.steward.repair.started_disks`)."""
