"""All limits of the product, each with its unit and the reason for its value.

`Limits` and `Timings` are sections of `cluster.toml`, with their defaults. Names end in the unit: `_bytes`, `_s`,
`_max` (a count). Limits that a protocol or format fixes are constants and cannot be set.
"""

import msgspec

from trilith._protocol.limits import GIB as GIB  # noqa: PLC0414 - re-exported
from trilith._protocol.limits import KIB as KIB  # noqa: PLC0414
from trilith._protocol.limits import MIB as MIB  # noqa: PLC0414
from trilith._protocol.limits import UPLOAD_PARTS_MAX as UPLOAD_PARTS_MAX  # noqa: PLC0414

BLOCK_BYTES = 64 * KIB
"""The unit of verification in a chunk. Reading a range of 1 KiB requires hashing one block, not all 8 MiB."""

CHUNK_BYTES = 8 * MIB
"""The largest size of a chunk. Objects are split at multiples of this size."""

SMALL_WRITE_BYTES_MAX = CHUNK_BYTES - 1
"""The largest write that may use the reserve of a full drive. Backup programs write locks and indexes before they
delete anything, and an index of restic has several MiB."""

SLOW_UPLOAD_BYTES_PER_S = 512 * KIB
"""The rate below which an upload is slow. A faster client fills the smallest chunk buffer within two seconds."""

LARGE_DATABASE_BYTES_MIN, LARGE_DATABASE_INLINE_BYTES = GIB, 512
"""The size from which a metadata database counts as large, and the largest object that a large database stores inline.

To count as large, the database must also exceed a quarter of a member's memory. An inline object of this size needs no
more space than the rows of a chunk. No feature level is needed, because every release reads chunks of any size, and
`limits.inline_bytes` may differ between hosts anyway.
"""

MAP_BYTES_MIN = 1024 * GIB
"""The minimum size of a member's LMDB map, which applies on small drives unless `Limits.map_bytes` is set."""

MAP_PERCENT_MAX = 90
"""The share of a member's LMDB map that its rows may fill. The rest is for deletions, which write pages too."""

KEY_BYTES_MAX = 1024
"""The maximum length of an object key in UTF-8 (S3: 'Naming Amazon S3 objects')."""

LIST_LIMIT_MAX = 1000
"""The maximum number of entries in one listing page (S3: ListObjectsV2, max-keys)."""


DRIVE_WAIT_S = 45.0
"""How long a request waits for a stalled drive if no other drive can do the work.

Hard drives that spin up one after another need about half a minute, and common S3 clients time out after a minute.
"""

DRIVE_GIVE_UP_S = 300.0
"""How long a drive that has worked may stall before its host moves the metadata mirrors to other drives. Each move
copies the entire database."""

BROKER_WAIT_S = 10.0
"""How long Kafka, NATS or an AMQP broker may take to accept a connection or a message before Trilith retries."""

HOST_APIS_MAX = 64
"""The maximum number of API processes on one host."""

HOST_DISKS_MAX = 64
"""The maximum number of disks of a joining host. Each disk needs a port, and this limit leaves enough ports for five
members and for inviting another host."""

NODE_KEYS_MAX = 2000
"""The maximum number of keys in the node key registry, which has one for each process and each host.

The registry must fit into one command of 1 MiB.
"""

SHARED_BYTES_MAX = 256 * KIB
"""The maximum total size of the files that hosts share through the Raft log: keys, settings and a certificate chain."""

UNIX_PATH_BYTES_MAX = 107
"""The maximum length of a Unix socket path. On Linux, sun_path has 108 bytes including the NUL (unix(7))."""


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The configurable limits on sizes and counts. A request over a limit fails immediately, and never waits forever.

    Limits that default to None here and depend on the available memory get their values from `cluster.memory`.
    """

    # Limits of the HTTP server
    put_bytes_max: int = 5 * GIB  # largest request body, and so largest part (S3: PutObject, UploadPart)
    # The head of one request may use all of S3's limits at once, which takes 110 KiB. The shares, in KiB:
    #   32  user metadata of 2,048 bytes in 1,049 headers (51 names of one character, 998 of two), each with its prefix
    #       and line end (15 bytes) and again in the list of signed headers (12 bytes and the name)
    #   45  10 tags of 128 + 256 characters, each up to 12 bytes when percent-encoded
    #    9  a key of 1,024 bytes percent-encoded, in the path and in x-amz-copy-source; a redirect of 2 KiB
    #   24  a presigned URL's session token (8), what browsers and proxies add (16)
    request_head_bytes_max: int = 128 * KIB  # request line and headers together
    request_headers_max: int = 1200  # up to 1,049 user metadata headers, plus 150 others
    user_metadata_bytes_max: int = 2 * KIB  # names and values of x-amz-meta-* (S3: user-defined metadata)
    json_body_bytes_max: int = 64 * KIB  # enough for every REST call except completing an upload
    completion_bytes_max: int = 2 * MIB  # request that completes an upload: 10,000 parts with ETags, indented
    transaction_bytes_max: int = 2 * MIB  # JSON body of a transaction, including its object contents
    connections_max: int | None = None  # open client connections per API process
    # Open connections per client IP address, so that one client cannot use all connections.
    connections_per_address_max: int = 2048
    # Concurrent requests per API process, not counting slow clients. Additional requests get 503 SlowDown.
    requests_in_flight_max: int = 512
    watchers_max: int = 1024  # requests waiting on a change feed, per API process; not counted as in flight
    zips_max: int | None = None  # zip downloads that the console of one API process prepares or sends concurrently
    zip_entries_max: int | None = None  # files and folders in one zip download; each needs about 1 KiB of memory
    body_idle_s: float = 30.0  # a request is aborted if its body makes no progress for this long
    body_rate_bytes_per_s_min: int = KIB  # slowest allowed transfer rate of a body, averaged over 60 s
    keep_alive_s: float = 75.0  # timeout of idle connections; common proxies and client pools close after 60 s
    send_idle_s: float = 86400.0  # how long a client may pause reading: players and downloads pause for hours
    # The most connections whose clients have stopped reading; each needs 256 KiB. Above this number, the connections
    # that have been stalled longest are closed.
    stalled_connections_max: int = 1024
    # The most memory for stalled connections, excluding socket buffers. Above this size, the connections that have been
    # stalled longest are closed.
    stalled_bytes_max: int | None = None

    # Limits of the data path
    inline_bytes_max: int = 16 * KIB  # highest allowed value of inline_bytes
    inline_bytes: int = 4 * KIB  # objects up to this size are stored in the metadata
    transfer_memory_bytes_max: int | None = None  # all chunk buffers of one API process together
    upload_chunks_in_flight_max: int = 2  # chunks in flight per upload: one chunk is received while another is stored
    chunk_connections_max: int = 32  # concurrent transfers and pooled connections, per API process and daemon

    # Limits of RPC between nodes
    frame_bytes_max: int = 8 * MIB  # largest RPC call or response; large chunks are not sent in frames
    rpc_requests_in_flight_max: int = 4096  # concurrent calls per connection
    rpc_send_queue_bytes_max: int = 32 * MIB  # bytes queued for sending on one RPC connection
    rpc_connections_max: int = 1024  # open connections per listener

    # Limits of the metadata members
    command_bytes_max: int = MIB  # largest metadata command; a 5 GiB object needs about 90 KiB
    entry_bytes_max: int = 2 * MIB  # one Raft entry: a batch of commands
    append_bytes_max: int = 4 * MIB  # total size of the entries in one Raft append message
    proposals_pending_max: int = 8192  # uncommitted commands at the leader
    proposals_pending_bytes_max: int = 64 * MIB  # commands at the leader that are not in its log yet
    reads_pending_max: int = 8192
    log_bytes_max: int | None = None  # size limit of the Raft log; None: derived from the free space
    journal_segment_bytes: int = 64 * MIB
    journal_tail_bytes: int | None = None  # log kept for lagging members; None: derived from the database size
    journal_cache_bytes: int | None = None  # newest log entries cached in memory; older ones are read from disk
    direct_read_bytes_max: int = 1024 * GIB  # largest database that an API process reads directly, without RPC
    # The size limit of all change feeds together, about five million changes. Above it, the largest feeds are trimmed.
    feed_bytes_max: int = GIB
    scan_rows_max: int = 10_000  # metadata rows that one read request may scan
    snapshot_bytes_per_s: int | None = None  # rate limit of database snapshots; None: as fast as commits allow
    map_bytes: int | None = None  # LMDB address space, not disk space; None: derived from the drive size
    # Space that is preallocated in a member's database. It is enough for all commands that the member accepts before it
    # detects a full disk.
    preallocate_bytes: int = 32 * MIB
    # With fewer free bytes than this (or than free_percent_min), a member counts as low on space.
    free_bytes_min: int = 2 * GIB
    free_percent_min: float = 5.0

    # Limits of the chunk daemons
    repair_host_bytes_per_s: int = 0  # repair traffic to and from a host; 0: two thirds of its fastest network card
    transfers_max: int = 64  # chunk bodies in flight per daemon
    disk_reserve_bytes: int = 256 * MIB  # free space that full chunks leave on a disk; the smallest leave half
    # Replicas verified per day after a client read; each costs 200 bytes of memory.
    verified_after_read_max: int | None = None
    # The cluster-wide rate limit of repair, which also applies to the re-encoding of existing objects.
    repair_bytes_per_s: int | None = None

    # Limits of uploads
    part_bytes_min: int = 5 * MIB  # smallest size of any part but the last (S3: multipart upload limits)
    # The limit, per upload, on chunks that count as stored while the write of their last replica is still pending.
    upload_stragglers_max: int = 4

    def is_low_on_space(self, total_bytes: int, free_bytes: int) -> bool:
        """Return whether a disk is so low on free space that commands that need space must be refused."""
        return free_bytes < self.free_bytes_min or free_bytes * 100 < total_bytes * self.free_percent_min

    def member_reserve_bytes(self, total_bytes: int) -> int:
        """Return the free space below which a member on a drive of this size refuses large writes."""
        return max(self.free_bytes_min, int(total_bytes * self.free_percent_min / 100))

    def member_floor_bytes(self, total_bytes: int) -> int:
        """Return the free space below which a member on a drive of this size also refuses small writes."""
        return min(self.member_reserve_bytes(total_bytes), max(self.free_bytes_min // 4, 2 * self.preallocate_bytes))

    def rewrite_bytes_per_s(self, disks: int) -> int:
        """Return the rate limit for rewriting chunks in a cluster with this many disks.

        Rewrites are always limited, because the disks give them the same priority as client writes.
        """
        return 8 * MIB * max(8, disks) if self.repair_bytes_per_s is None else self.repair_bytes_per_s

    def is_disk_nearly_full(self, total_bytes: int, free_bytes: int) -> bool:
        """Return whether a chunk daemon's disk is so full that its garbage must be freed soon.

        This is the case when the free space falls to 5/4 of either of two thresholds. Below one, the disk cannot accept
        another full chunk. Below the other, metadata members on the same disk refuse commands that need space.
        """
        free_bytes = free_bytes * 4 // 5
        return free_bytes < self.disk_reserve_bytes + CHUNK_BYTES or self.is_low_on_space(total_bytes, free_bytes)


class Timings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The configurable timeouts and intervals, in seconds."""

    election_timeout_min_s: float = 0.5
    election_timeout_max_s: float = 1.0
    heartbeat_s: float = 0.1
    leader_fallback_s: float = 1.0  # a leader without a majority steps down after this time: one election timeout
    request_deadline_s: float = 30.0  # end-to-end deadline of a small request, from HTTP to disk
    metadata_deadline_s: float = 5.0  # deadline of one metadata commit or read, including retries
    transfer_idle_s: float = 10.0  # a chunk transfer with no progress for this long has failed
    slow_replica_s: float = 2.0  # a read tries the next replica if no complete piece arrives in this time
    connect_s: float = 2.0
    reconnect_s: float = 1.0  # longest backoff between attempts to reach a lost node
    # Interval in which a writer renews the garbage-collection protection of its uncommitted chunks.
    renew_s: float = 600.0
    trash_s: float = 86400.0  # deleted chunk files are kept this long, and up to an hour more; 0: not at all
    # How long a pack file is kept after compaction; a copy of the disk that is in progress may need it.
    compacted_pack_s: float = 86400.0
    horizon_s: float = 3600.0  # unreferenced chunks are kept this long, for reads in progress and for reuse
    # How long unreferenced chunks are kept while a disk is nearly full, instead of horizon_s. Writers renew the garbage
    # collection protection of their uncommitted chunks 4 times within this period.
    horizon_full_s: float = 180.0
    upload_abandoned_s: float = 604800.0  # idle time after which an upload without a lifecycle rule is aborted
    lifecycle_day_s: float = 86400.0  # length of a day in lifecycle rules, for testing; object locks use real days
    feed_retention_s: float = 604800.0  # changes are kept for 7 days, and longer if a target has not received them
    # How long replica acknowledgements that arrive after an object's commit are collected into one batch.
    late_acks_s: float = 0.2
    failed_login_s: float = 2.0  # longest delay of a response to an address with many failed authentications
    console_session_s: float = 43200.0  # lifetime of a web console session: 12 hours
    shutdown_s: float = 10.0  # a node that takes longer than this to shut down is killed
    restart_backoff_min_s: float = 0.2
    restart_backoff_max_s: float = 10.0
    # How long a request waits for transfer buffers before it gets 503 SlowDown; None: see `cluster.memory`.
    memory_wait_s: float | None = None
    scrub_interval_s: float = 21600.0  # interval in which a member verifies all its rows, in the background: 6 hours
    absent_after_s: float = 900.0  # a daemon's replicas are recreated elsewhere after it is down for 15 minutes
    chunk_scrub_s: float = 1209600.0  # interval in which a chunk daemon verifies all its replicas: 14 days
    verify_after_read_age_s: float = 600.0  # reading a younger object causes only spot checks of its replicas
    space_age_s: float = 1.0  # how long an API process may cache the metadata revision and the disk list


RENAMED_SETTINGS = {
    "limits": {
        "copy_bytes_per_s": "snapshot_bytes_per_s",
        "room_bytes": "preallocate_bytes",
        "upload_laggards_max": "upload_stragglers_max",
    },
    "timings": {"late_holders_s": "late_acks_s", "slow_copy_s": "slow_replica_s", "walk_every_s": "scrub_interval_s"},
}
"""The old names of renamed settings, by section, mapped to the current names. The old names are still accepted."""


def why_timings_invalid(timings: Timings) -> str | None:
    """Return the reason why the timings are invalid, or None if they are valid."""
    if not 0 < 3 * timings.heartbeat_s < timings.election_timeout_min_s < timings.election_timeout_max_s:
        return (
            f"heartbeat_s {timings.heartbeat_s}, election_timeout_min_s {timings.election_timeout_min_s} and "
            f"election_timeout_max_s {timings.election_timeout_max_s} must be in increasing order, "
            "and election_timeout_min_s must exceed 3 heartbeats"
        )
    if not 0.1 <= timings.lifecycle_day_s <= 86400:
        return f"lifecycle_day_s {timings.lifecycle_day_s} must be from 0.1 to 86400"
    if timings.feed_retention_s < 0.1:
        return f"feed_retention_s {timings.feed_retention_s} must be at least 0.1"
    if timings.leader_fallback_s <= timings.heartbeat_s:
        return f"leader_fallback_s {timings.leader_fallback_s} must be above heartbeat_s {timings.heartbeat_s}"
    return None
