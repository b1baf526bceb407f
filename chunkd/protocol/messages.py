"""Messages between chunk client and chunk daemon: method numbers and frame bodies.

PUT, GET and GET_MANY are transfers, on a connection of their own:

* PUT: `PutRequest`, then `PutResponse`. If that says `needed`, `length` raw bytes follow, and an empty response once
  the chunk is durable. If not, the daemon has a valid replica, which is durable already. For a chunk of up to
  `EAGER_BYTES_MAX` the raw bytes follow the request at once, and the only response is the empty one.
* GET: `GetRequest`, then `GetResponse` and the raw bytes of the whole blocks that cover the range; or, if the response
  says `as_file`, the open chunk file, from which the reader takes them (see `cluster.rpc.streams`).
* GET_MANY: `GetManyRequest`, then a list of `BatchEntry` and the raw bytes of the chunks that were read.

A request with `background`, GET_MANY and the copies wait for the disk's budget (`chunkd.budget`).

PUT_SMALL and GET_SMALL put and get up to `CALL_BYTES_MAX`, as calls with the bytes in their bodies: a transfer
costs more than so few bytes. PUT_SHARED is a call that passes the client's shared memory in place of the bytes (see
`cluster.rpc.shared_memory`).

The other methods are calls with small bodies. The frame carries the space. The receiver validates every field.
`disk_id` names the disk that the caller means: a daemon on another disk refuses (WrongDisk). Callers of an earlier
version send None.
"""

from enum import IntEnum
from typing import Annotated, Literal

import msgspec

from cluster.errors import WireError
from cluster.limits import KIB, MIB
from cluster.volumes import Volume

EAGER_BYTES_MAX = 256 * KIB
"""In a PUT, chunks up to this size are sent with the request. Repair and earlier releases send such PUTs."""

SENT_BYTES_MAX = 3 * MIB
"""A chunk up to this size is sent before the daemon asks for it. That saves a round trip and a thread call, and sends a
duplicate in vain."""

PUT_PIECE_BYTES = 4 * MIB
"""A daemon receives this much of a put before it writes, and can refuse the rest between two such pieces."""

CALL_BYTES_MAX = 256 * KIB
"""Bytes of a chunk in one call (other calls wait behind them)."""

EARLIER_CALL_BYTES_MAX = 128 * KIB
"""A daemon of an earlier release refuses a call with more bytes (BadRequest)."""

IDS_MAX = 10_000
"""Chunk ids in one call: 320 KiB."""

BATCH_CHUNKS_MAX = 256
BATCH_BYTES_MAX = 4 * MIB
"""The limits of a batch that is copied with one sync."""

RELAY_KEPT_S = 10.0
"""How long the relay keeps a message."""

TRACE_TOPIC = "trace"
"""The topic in which the readers of traces announce themselves."""

type ChunkId = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
type ChunkIds = Annotated[tuple[ChunkId, ...], msgspec.Meta(max_length=IDS_MAX)]
type Batch = Annotated[tuple[ChunkId, ...], msgspec.Meta(max_length=BATCH_CHUNKS_MAX)]
type Revision = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
type Count = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
type DiskState = Literal["ok", "full", "failed", "read_only"]
type Verdict = Literal["good", "bad", "missing"]


class Method(IntEnum):
    """Methods of service `chunkd`."""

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
    LOGS = 40


class PutRequest(msgspec.Struct, frozen=True, array_like=True):
    """Store a chunk. The hash list comes first, so it is verified before a byte is written. Not `cached`: readers
    prefer another replica, so this one need not stay in the page cache.

    `is_sent`: the bytes follow without a wait for the `PutResponse`. The daemon may then store them first, and respond
    that they are not needed. A daemon that ignores this field responds as usual, and drops bytes that it does not need.
    """

    chunk_id: ChunkId
    length: Count
    hashes: bytes
    seen: Revision
    disk_id: bytes | None = None
    as_file: bool = False  # earlier releases offer shared memory here and in `file_offset` and `tail`, and do without
    cached: bool = True
    file_offset: Count = 0
    tail: bytes = b""
    background: bool = False
    is_sent: bool = False
    uploads: Count = 0  # as in `SmallPutRequest`


class PutResponse(msgspec.Struct, frozen=True, array_like=True):
    """Whether the client must send the chunk's bytes."""

    needed: bool


class GetRequest(msgspec.Struct, frozen=True, array_like=True):
    """Read a range of a chunk. `length` None: to its end. `with_hashes`: the reader needs the hash list. `as_file`: it
    prefers the open file to the bytes."""

    chunk_id: ChunkId
    offset: Count
    length: Count | None
    with_hashes: bool
    as_file: bool = False
    ahead: ChunkIds = ()  # earlier releases ask for additional files here, and do without them
    background: bool = False


class GetResponse(msgspec.Struct, frozen=True, array_like=True):
    """The length of the whole chunk and, if requested, its hash list; the client verifies both. `as_file`: the open
    file follows, and no bytes."""

    length: Count
    hashes: bytes
    as_file: bool = False


class SmallPutRequest(msgspec.Struct, frozen=True, array_like=True):
    """Store a chunk; the empty response comes once it is durable."""

    chunk_id: ChunkId
    hashes: bytes
    seen: Revision
    disk_id: bytes
    data: memoryview
    uploads: Count = 0  # the caller's running uploads of this kind for each disk (`chunkd.put_groups`)


class SharedPutRequest(SmallPutRequest, frozen=True, array_like=True):
    """As `SmallPutRequest`, for a chunk that begins with `length` bytes at `offset` of the passed memory. `data` has
    the rest of the chunk, and must follow whole blocks. For `cached`, see `PutRequest`."""

    offset: Count = 0
    length: Count = 0
    cached: bool = True


class SmallGetResponse(msgspec.Struct, frozen=True, array_like=True):
    """To a `GetRequest`: as `GetResponse`, with the whole blocks that cover the range. The `place` of a packed chunk is
    the number and the salt of its pack, and the offset of the chunk's first byte in that pack."""

    length: Count
    hashes: bytes
    data: memoryview
    place: tuple[Count, bytes, Count] | None = None


class HaveRequest(msgspec.Struct, frozen=True, array_like=True):
    """Which of these chunks exist. UNDELETE first stores the deleted ones again whose bytes are still on the disk."""

    ids: ChunkIds
    disk_id: bytes | None = None


class RenewRequest(msgspec.Struct, frozen=True, array_like=True):
    """Acknowledge existing chunks again, for revision `seen`."""

    ids: ChunkIds
    seen: Revision
    disk_id: bytes | None = None


class DeleteRequest(msgspec.Struct, frozen=True, array_like=True):
    """Delete the chunks whose every acknowledgement had `seen < horizon`. A request without ids only sends the
    horizon, which lets the daemon forget old acknowledgements."""

    ids: ChunkIds
    horizon: Revision
    disk_id: bytes


class Results(msgspec.Struct, frozen=True, array_like=True):
    """One result per id, in order."""

    results: tuple[bool, ...]


class ChunkRequest(msgspec.Struct, frozen=True, array_like=True):
    """The chunk of a STAT or REPORT."""

    chunk_id: ChunkId
    background: bool = False


class ChunkStat(msgspec.Struct, frozen=True, array_like=True):
    """Length and hash list from a chunk's header; the client verifies them against the id."""

    length: Count
    hashes: bytes


class ListRequest(msgspec.Struct, frozen=True, array_like=True):
    """List at most `limit` ids greater than `after`, in order."""

    after: Annotated[bytes, msgspec.Meta(max_length=32)]
    limit: Annotated[int, msgspec.Meta(ge=1, le=IDS_MAX)]


class ChunkPage(msgspec.Struct, frozen=True, array_like=True):
    """A page of ids, and whether more follow."""

    ids: tuple[ChunkId, ...]
    more: bool


class CopyRequest(msgspec.Struct, frozen=True, array_like=True):
    """Copy a chunk from the node of this name. `address`: where it is; empty: where the configuration says."""

    chunk_id: ChunkId
    source: str
    seen: Revision
    disk_id: bytes | None = None
    address: str = ""


class CopyManyRequest(msgspec.Struct, frozen=True, array_like=True):
    """As `CopyRequest`, for a batch. The response lists the error of each chunk, or None if the chunk is durable."""

    ids: Batch
    source: str
    seen: Revision
    disk_id: bytes
    address: str


class GetManyRequest(msgspec.Struct, frozen=True, array_like=True):
    """Read a batch of whole chunks."""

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
    """Verify replicas: now (VERIFY), or in the background because clients have read the chunks (NOTE_READ)."""

    ids: ChunkIds
    disk_id: bytes


class Verdicts(msgspec.Struct, frozen=True, array_like=True):
    """One verdict for each of the first ids of a VERIFY, in order. The caller sends the other ids again."""

    verdicts: tuple[Verdict, ...]


class PresentRequest(msgspec.Struct, frozen=True, array_like=True):
    """The current revision of a space, read after a status response with this boot id, and the feature level."""

    boot: bytes
    revision: Revision
    level: Count = 0


class FilesRequest(msgspec.Struct, frozen=True, array_like=True):
    """Read size and age of replicas."""

    ids: ChunkIds
    disk_id: bytes


class ReplicaFile(msgspec.Struct, frozen=True, array_like=True):
    """The file of a replica. `age_s`: since it was written, or since the daemon's start if that was later."""

    bytes: int
    age_s: float


class ReplicaFiles(msgspec.Struct, frozen=True, array_like=True):
    """One file per id, in order; None for missing ones."""

    files: tuple[ReplicaFile | None, ...]


class CapacityRequest(msgspec.Struct, frozen=True, array_like=True):
    """Limit the bytes of all chunk files of the disk; 0: no limit."""

    bytes_max: Count
    disk_id: bytes


class NoteShortRequest(msgspec.Struct, frozen=True, array_like=True):
    """Keep the ids of chunks with too few replicas for the steward. `dropped`: the writer had more than it could
    keep."""

    ids: ChunkIds
    dropped: bool


class NextShortRequest(msgspec.Struct, frozen=True, array_like=True):
    """Forget the ids that are `done`, and return a `ChunkPage` with the oldest of the others. `counted` is the
    `NodeStatus.short_dropped` at the start of a count that has finished."""

    done: ChunkIds
    counted: int = 0


class StatusRequest(msgspec.Struct, frozen=True, array_like=True):
    """Read the status. `workers` is the caller's report of its background work, which the daemon only passes on.
    `is_last`: the caller is being stopped in order."""

    workers: bytes = b""
    is_last: bool = False


class WorkerReport(msgspec.Struct, frozen=True, array_like=True):
    """The `workers` of the last poll by a process, `age_s` ago."""

    process: str
    age_s: float
    workers: bytes


class RelayRequest(msgspec.Struct, frozen=True, array_like=True):
    """Add `body`, unless it is empty, to the topic `to`. Then read `topic` after the `boot` and `last` of a page."""

    to: Annotated[str, msgspec.Meta(max_length=64)] = ""
    body: Annotated[bytes, msgspec.Meta(max_length=4 * MIB)] = b""
    topic: str = ""
    boot: bytes = b""
    after: Count = 0


class Relayed(msgspec.Struct, frozen=True, array_like=True):
    """A message that the process `sender` has added `age_s` ago."""

    sender: str
    age_s: float
    body: bytes


class RelayPage(msgspec.Struct, frozen=True, array_like=True):
    """Messages up to the number `last`. `has_gap`: some may have been lost since the previous page."""

    boot: bytes
    last: int
    messages: list[Relayed]
    has_gap: bool
    more: bool


class CorruptReplica(msgspec.Struct, frozen=True, array_like=True):
    """A replica that is in quarantine or missing."""

    space: int
    chunk_id: ChunkId


class PollerReport(msgspec.Struct, frozen=True, array_like=True):
    """The API processes and stewards in a daemon's configuration, and the names of all processes that poll the daemon.
    `is_complete`: the daemon has run for so long that every running process must have polled it. `folders` has the
    folders of the daemon and of the members by name, and the cluster's folder on this host under the empty name.
    The `stopped` processes have ended in order, and have not returned. `command` is the command of `trilith` that runs
    the daemon's host; it is empty if the daemon's release does not report it."""

    apis: tuple[str, ...] = ()
    stewards: tuple[str, ...] = ()
    heard: tuple[str, ...] = ()
    is_complete: bool = False
    folders: dict[str, str] = {}
    stopped: tuple[str, ...] = ()
    command: str = ""


class VerifierStatus(msgspec.Struct):
    """Replicas since a daemon's start: `verified` by the scrub, on request and after reads, and the `corrupt` ones
    among them. Of the replicas whose chunks were read, `after_read` were verified, `waiting` will be, and `skipped`
    were over the daily limit. The scrub is `scrub_late_s` behind its schedule. If it has been behind for a while,
    `scrub_per_s` is the number of replicas that it verifies in a second."""

    verified: int = 0
    corrupt: int = 0
    after_read: int = 0
    waiting: int = 0
    skipped: int = 0
    scrub_per_s: float | None = None
    scrub_late_s: int = 0


class PackUsage(msgspec.Struct, frozen=True):
    """The packs of a disk. Of their `bytes`, the `trash_bytes` can be restored, and the `expired_bytes` wait for
    compaction. `compactions` counts the packs emptied since the start. `error` says why a pack was not compacted."""

    packs: int = 0
    chunks: int = 0
    bytes: int = 0
    trash_bytes: int = 0
    expired_bytes: int = 0
    compactions: int = 0
    error: str = ""


class NodeStatus(msgspec.Struct, frozen=True, array_like=True):
    """A daemon and its disk. `boot` changes at each start; `bad` has the first 1,000 of `bad_count` replicas in
    quarantine, `missing` some that a reader did not find. `nearly_full`: garbage on the disk must be deleted soon
    (`cluster.limits.Limits.is_nearly_full`). `scrubbed_ms`: the end of the last complete scrub (0: none), and
    `scrub_share` how much of the present one is done. `errors`: failed disk calls and corrupt replicas since the
    start. `short`: the number of chunks that writers have reported here; `short_dropped` grows whenever such a report
    is lost. `volume_total` and `volume_free` are the bytes of the whole file system, whatever the disk's capacity.
    `loading`: the daemon is still listing its chunks, so their number is too low."""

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
    is_traced: bool | None = None
    """Whether its relay has a message in `TRACE_TOPIC`. None: its release has no relay."""
    capacity: int | None = None
    """The capacity in bytes, or 0 for the whole drive. None: its release does not report that."""
    drive_s: float = 0.0
    """What its drive needs for a sync (`cluster.waits.UsualSync`); 0: not known."""
    folder: bytes = b""
    """Where readers on its host find its files (`chunkd.protocol.cached_files`). Empty if they must ask for each."""
    awaits_count: bool = False
    """Whether reports of short chunks were lost, and the steward has not counted all chunks since."""
