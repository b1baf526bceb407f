"""All limits of the product, each with its unit and the reason for its value.

`Limits` and `Timings` are sections of `cluster.toml`, with their defaults. Names end in the unit: `_bytes`, `_s`,
`_max` (a count). Limits that a protocol or format fixes are constants and cannot be set.
"""

import msgspec

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

BLOCK_BYTES = 64 * KIB
"""Unit of verification in a chunk: to read a range of 1 KiB, one block is read and hashed, not 8 MiB."""

CHUNK_BYTES = 8 * MIB
"""Largest chunk; objects are split at multiples of this."""

LARGE_DATABASE_BYTES_MIN, LARGE_DATABASE_INLINE_BYTES = GIB, 512
"""A database above this size and above a quarter of a member's memory takes only contents of up to this many bytes.
Such a content needs no more room than the rows of a chunk. This needs no feature level, because each release reads
chunks of any size, and `limits.inline_bytes` may differ between hosts too."""

MAP_BYTES_MIN = 1024 * GIB
"""The LMDB map of a member on a small drive, unless `Limits.map_bytes` is set."""

MAP_PERCENT_MAX = 90
"""The share of a member's LMDB map that its rows may fill. The rest is for deletions, which write pages too."""

KEY_BYTES_MAX = 1024
"""Length of an object key in UTF-8 (S3: 'Naming Amazon S3 objects')."""

LIST_LIMIT_MAX = 1000
"""Entries in one listing page (S3: ListObjectsV2, max-keys)."""

UPLOAD_PARTS_MAX = 10_000
"""Highest part number, and so the number of parts (S3: Amazon S3 multipart upload limits)."""

BROKER_WAIT_S = 10.0
"""How long Kafka, NATS or an AMQP broker may take to accept a connection or a message, before it is tried again."""

HOST_APIS_MAX = 64
"""API processes of one host."""

HOST_DISKS_MAX = 64
"""Disks with which a host joins. Its ports then leave room for five members and an invitation."""

NODE_KEYS_MAX = 2000
"""Keys in the registry: one for each process and each host. The registry must fit into one command of 1 MiB."""

SHARED_BYTES_MAX = 256 * KIB
"""All that the hosts share through the log: keys, settings and a chain of certificates."""

UNIX_PATH_BYTES_MAX = 107
"""sun_path on Linux is 108 bytes with its terminating NUL (unix(7))."""


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Sizes and counts. A request over a limit gets an error at once and never waits without end.

    `cluster.memory` has the defaults that follow the memory limit. They are None here.
    """

    # HTTP
    put_bytes_max: int = 5 * GIB  # one request, and so one part of an upload (S3: PutObject, UploadPart)
    # The head of one request may use all of S3's limits at once, which takes 110 KiB. The shares, in KiB:
    #   32  user metadata of 2,048 bytes in 1,049 headers (51 names of one character, 998 of two), each with its prefix
    #       and line end (15 bytes) and again in the list of signed headers (12 bytes and the name)
    #   45  10 tags of 128 + 256 characters, each up to 12 bytes when percent-encoded
    #    9  a key of 1,024 bytes percent-encoded, in the path and in x-amz-copy-source; a redirect of 2 KiB
    #   24  a presigned URL's session token (8), what browsers and proxies add (16)
    request_head_bytes_max: int = 128 * KIB  # request line and headers together
    request_headers_max: int = 1200  # the 1,049 metadata headers above, and 150 others
    user_metadata_bytes_max: int = 2 * KIB  # names and values of x-amz-meta-* (S3: user-defined metadata)
    json_body_bytes_max: int = 64 * KIB  # enough for every native call except the completion of an upload
    completion_bytes_max: int = 2 * MIB  # the completion of an upload: 10,000 parts with their ETags, indented
    transaction_bytes_max: int = 2 * MIB  # the JSON of a transaction, with the contents in it
    connections_max: int | None = None  # per API process
    connections_per_address_max: int = 2048  # so one client cannot use all connections
    # Per API process, not counting stalled clients; additional requests get 503 SlowDown.
    requests_in_flight_max: int = 512
    watchers_max: int = 1024  # per API process: requests that wait for changes in a feed; they are not counted above
    zips_max: int | None = None  # zip files that the console of one API process checks or sends at a time
    zip_entries_max: int | None = None  # files and folders in one of them; each takes about 1 KiB until its end
    body_idle_s: float = 30.0  # a request ends when its body makes no progress for this long
    body_rate_bytes_per_s_min: int = KIB  # measured over 60 s
    keep_alive_s: float = 75.0  # idle connections are closed then; common proxies and client pools close after 60 s
    send_idle_s: float = 86400.0  # how long a client may pause reading: players and downloads pause for hours
    # Connections whose clients do not read, 256 KiB each. Above this number, the longest stalled ones are closed.
    stalled_connections_max: int = 1024
    # Memory of stalled connections, without their socket buffers. Above this size, the longest stalled ones are closed.
    stalled_bytes_max: int | None = None

    # data path
    inline_bytes_max: int = 16 * KIB  # ceiling for inline_bytes
    inline_bytes: int = 4 * KIB  # objects up to this size are stored in the metadata
    transfer_memory_bytes_max: int | None = None  # all chunk buffers of one API process together
    upload_chunks_in_flight_max: int = 2  # per upload: one is received while another is stored
    chunk_connections_max: int = 32  # transfers at a time, and pooled connections, per API and daemon

    # RPC
    frame_bytes_max: int = 8 * MIB  # a call or its response; large chunks do not travel in frames
    rpc_requests_in_flight_max: int = 4096  # per connection
    rpc_send_queue_bytes_max: int = 32 * MIB  # per connection
    rpc_connections_max: int = 1024  # per listener

    # metadata
    command_bytes_max: int = MIB  # one command; a 5 GiB object's is about 90 KiB
    entry_bytes_max: int = 2 * MIB  # one Raft entry: a batch of commands
    append_bytes_max: int = 4 * MIB  # entries in one append message
    proposals_pending_max: int = 8192  # uncommitted commands at the leader
    proposals_pending_bytes_max: int = 64 * MIB  # commands at the leader that are not in its log yet
    reads_pending_max: int = 8192
    log_bytes_max: int | None = None  # None: follows the free space
    journal_segment_bytes: int = 64 * MIB
    journal_tail_bytes: int | None = None  # log kept for lagging members; None: follows the size of the database
    journal_cache_bytes: int | None = None  # newest entries, kept in memory; older ones are read from the segments
    direct_read_bytes_max: int = 1024 * GIB  # largest database that an API reads itself
    feed_bytes_max: int = GIB  # all change feeds together, some five million changes; the largest are trimmed to fit
    scan_rows_max: int = 10_000  # rows scanned by one read call
    snapshot_bytes_per_s: int | None = None  # None: a member copies its database as fast as commits allow
    map_bytes: int | None = None  # LMDB address space, not disk; None: follows the size of the drive
    # Preallocated in a member's database. Fits all commands that are accepted before a full disk is noticed.
    preallocate_bytes: int = 32 * MIB
    free_bytes_min: int = 2 * GIB  # below this (or free_percent_min) a member is short of space
    free_percent_min: float = 5.0

    # chunk daemon
    repair_host_bytes_per_s: int = 0  # of repair to and from a host; 0: two thirds of its fastest network card
    transfers_max: int = 64  # chunk bodies in flight per daemon
    disk_reserve_bytes: int = 256 * MIB  # puts are refused below this
    verified_after_read_max: int | None = None  # replicas a day; a daemon remembers each in about 200 bytes
    repair_bytes_per_s: int | None = None  # ceiling for the repair of the whole cluster, and also for rewrites

    # uploads
    part_bytes_min: int = 5 * MIB  # of all parts but the last (S3: Amazon S3 multipart upload limits)
    upload_stragglers_max: int = 4  # per upload: stored chunks whose last replica is still pending

    def is_low(self, total_bytes: int, free_bytes: int) -> bool:
        """Whether a disk has less free space than commands that need space must leave."""
        return free_bytes < self.free_bytes_min or free_bytes * 100 < total_bytes * self.free_percent_min

    def rewrite_bytes_per_s(self, disks: int) -> int:
        """The ceiling for rewrites to this many disks. They always have one, because the disks treat them like the
        writes of clients."""
        return 8 * MIB * max(8, disks) if self.repair_bytes_per_s is None else self.repair_bytes_per_s

    def is_nearly_full(self, total_bytes: int, free_bytes: int) -> bool:
        """Whether garbage on the disk of a chunk daemon must be freed soon.

        Becomes True at 5/4 of two limits: where the disk cannot take another whole chunk, and where members on the same
        disk refuse commands that need space.
        """
        free_bytes = free_bytes * 4 // 5
        return free_bytes < self.disk_reserve_bytes + CHUNK_BYTES or self.is_low(total_bytes, free_bytes)


class Timings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Durations in seconds."""

    election_timeout_min_s: float = 0.5
    election_timeout_max_s: float = 1.0
    heartbeat_s: float = 0.1
    leader_fallback_s: float = 1.0  # a leader steps down after this long without a majority: one election timeout
    request_deadline_s: float = 30.0  # small requests, from HTTP to disk
    metadata_deadline_s: float = 5.0  # one commit or read, retries included
    transfer_idle_s: float = 10.0  # a chunk transfer with no progress for this long has failed
    slow_replica_s: float = 2.0  # a read tries the next replica after this long without a whole piece
    connect_s: float = 2.0
    reconnect_s: float = 1.0  # longest backoff between attempts to reach a lost node
    renew_s: float = 600.0  # interval in which a writer renews its uncommitted chunks
    trash_s: float = 86400.0  # deleted chunk files are kept this long, and up to an hour more; 0: not at all
    compacted_pack_s: float = 86400.0  # the same for a compacted pack, which a running copy of its disk may need
    horizon_s: float = 3600.0  # unreferenced chunks are kept this long, for reads in progress and for reuse
    horizon_full_s: float = 180.0  # replaces horizon_s while a disk is nearly full; writers renew 4 times in this time
    upload_abandoned_s: float = 604800.0  # age at which an incomplete upload without a lifecycle rule is aborted
    lifecycle_day_s: float = 86400.0  # length of a day in lifecycle rules, to try them out; locks keep real days
    feed_retention_s: float = 604800.0  # changes are kept this long, and longer while a target lacks them: 7 days
    late_acks_s: float = 0.2  # batching of acknowledgements that arrive after the commit
    failed_login_s: float = 2.0  # longest delay of a response to an address with many failed authentications
    console_session_s: float = 43200.0  # after signing in to the web console: 12 hours
    shutdown_s: float = 10.0  # a role that has not exited by then is killed
    restart_backoff_min_s: float = 0.2
    restart_backoff_max_s: float = 10.0
    memory_wait_s: float | None = None  # for transfer memory; then 503 SlowDown. None: see `cluster.memory`
    scrub_interval_s: float = 21600.0  # interval in which a member verifies all its rows, in the background: 6 hours
    absent_after_s: float = 900.0  # replicas of a chunk daemon that is down this long are made elsewhere: 15 minutes
    chunk_scrub_s: float = 1209600.0  # interval in which a chunk daemon verifies all its replicas: 14 days
    verify_after_read_age_s: float = 600.0  # a read of a younger object does not have all its replicas verified
    space_age_s: float = 1.0  # maximum age of an API's view of revision and disks


RENAMED = {
    "limits": {
        "copy_bytes_per_s": "snapshot_bytes_per_s",
        "room_bytes": "preallocate_bytes",
        "upload_laggards_max": "upload_stragglers_max",
    },
    "timings": {"late_holders_s": "late_acks_s", "slow_copy_s": "slow_replica_s", "walk_every_s": "scrub_interval_s"},
}
"""Previous names of keys, which configurations may still use."""


def invalid_timings(timings: Timings) -> str | None:
    """Why no cluster can run with these timings, or None."""
    if not 0 < 3 * timings.heartbeat_s < timings.election_timeout_min_s < timings.election_timeout_max_s:
        return (
            f"heartbeat_s {timings.heartbeat_s}, election_timeout_min_s {timings.election_timeout_min_s} and "
            f"election_timeout_max_s {timings.election_timeout_max_s} must rise, the second above 3 heartbeats"
        )
    if not 0.1 <= timings.lifecycle_day_s <= 86400:
        return f"lifecycle_day_s {timings.lifecycle_day_s} must be from 0.1 to 86400"
    if timings.feed_retention_s < 0.1:
        return f"feed_retention_s {timings.feed_retention_s} must be at least 0.1"
    if timings.leader_fallback_s <= timings.heartbeat_s:
        return f"leader_fallback_s {timings.leader_fallback_s} must be above heartbeat_s {timings.heartbeat_s}"
    return None
