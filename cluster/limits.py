"""All limits of the product, each with its unit and the reason for its value.

`Limits` and `Timings` are sections of `cluster.toml`, with their defaults. Names end in the unit: `_bytes`, `_s`,
`_max` (a count). Limits that a protocol or format fixes are constants and cannot be set.

The docstrings of the two sections and their fields are the text of docs/reference/settings.md. A setting without a
docstring is described in `cluster.local.common_settings`.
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
    """Limits on sizes and counts. A request over a limit fails immediately, and never waits forever.

    A limit that scales with memory is lowered under a small memory limit, unless you set it.
    """

    # `cluster.memory` computes the limits that scale with memory.

    # Limits of the HTTP server
    put_bytes_max: int = 5 * GIB
    """Largest request body, and therefore largest part; same as in S3."""
    # The head of one request may use all of S3's limits at once, which takes 110 KiB. The shares, in KiB:
    #   32  user metadata of 2,048 bytes in 1,049 headers (51 names of one character, 998 of two), each with its prefix
    #       and line end (15 bytes) and again in the list of signed headers (12 bytes and the name)
    #   45  10 tags of 128 + 256 characters, each up to 12 bytes when percent-encoded
    #    9  a key of 1,024 bytes percent-encoded, in the path and in x-amz-copy-source; a redirect of 2 KiB
    #   24  a presigned URL's session token (8), what browsers and proxies add (16)
    request_head_bytes_max: int = 128 * KIB
    """Maximum combined size of the request line and the headers."""
    request_headers_max: int = 1200
    """Maximum number of headers in one request: up to 1,049 for user metadata, plus 150 others."""
    user_metadata_bytes_max: int = 2 * KIB
    """Maximum combined size of the names and values of `x-amz-meta-*`; same as in S3."""
    json_body_bytes_max: int = 64 * KIB
    """Largest JSON body of a REST call, except the one that completes an upload."""
    completion_bytes_max: int = 2 * MIB
    """Largest body of a request that completes a multipart upload; enough for 10,000 parts."""
    transaction_bytes_max: int = 2 * MIB
    """Largest body of a transaction, including the object contents."""
    connections_max: int | None = None
    """Client connections per API process; scales with memory, from 640 (320 with HTTPS) to 4,096."""
    connections_per_address_max: int = 2048
    """Connections from one client address, per API process, so that one client cannot use them all."""
    requests_in_flight_max: int = 512
    """Concurrent requests per API process; additional ones get 503 `SlowDown`."""
    watchers_max: int = 1024
    """Requests that wait on a change feed, per API process; additional ones get 503. They do not count as in flight."""
    zips_max: int | None = None
    """Concurrent zip downloads from the console, per API process; scales with memory, up to 8."""
    zip_entries_max: int | None = None
    """Files and folders in one zip download; scales with memory, up to 50,000. Each needs about 1 KiB."""
    body_idle_s: float = 30.0
    """Longest allowed pause while a client sends a request body."""
    body_rate_bytes_per_s_min: int = KIB
    """Minimum upload rate, averaged over 60 s."""
    keep_alive_s: float = 75.0
    """Time after which an idle connection is closed. It must exceed the idle timeout of a reverse proxy, which is
    commonly 60 s."""
    send_idle_s: float = 86400.0
    """How long a client can pause a download. Media players pause for hours."""
    stalled_connections_max: int = 1024
    """Maximum number of paused downloads; each uses 256 KiB of socket buffers, and up to 64 use 1.25 MiB. Above it,
    the downloads that have been paused the longest are disconnected."""
    stalled_bytes_max: int | None = None
    """Memory for paused downloads, excluding socket buffers; scales with memory, up to 256 MiB."""

    # Limits of the data path
    inline_bytes_max: int = 16 * KIB
    """Highest allowed value of `inline_bytes`."""
    inline_bytes: int = 4 * KIB
    """Largest object that is stored in the metadata instead of in chunks; at most 512 bytes once the database exceeds
    both 1 GiB and a quarter of a member's memory."""
    transfer_memory_bytes_max: int | None = None
    """Memory for chunk buffers, per API process or steward; scales with memory, from 24 to 256 MiB."""
    upload_chunks_in_flight_max: int = 2
    """Concurrent chunks per upload; one is received while another is stored."""
    chunk_connections_max: int = 32
    """Concurrent transfers, and pooled connections, from one API process to one chunk daemon."""

    # Limits of RPC between nodes
    frame_bytes_max: int = 8 * MIB
    """Largest message; does not apply to chunks over 256 KiB, which are sent separately."""
    rpc_requests_in_flight_max: int = 4096
    """Concurrent requests per connection."""
    rpc_send_queue_bytes_max: int = 32 * MIB
    """Size of the send queue of one connection."""
    rpc_connections_max: int = 1024
    """Connections per node. Each API process and steward keeps one to every disk, and opens another for each large
    transfer, so raise this for more than about 300 of them."""

    # Limits of the metadata members
    command_bytes_max: int = MIB
    """Largest single metadata change; an object of 5 GiB needs about 90 KiB."""
    entry_bytes_max: int = 2 * MIB
    """Largest Raft entry, which is a batch of changes."""
    append_bytes_max: int = 4 * MIB
    """Maximum combined size of the entries in one Raft message."""
    proposals_pending_max: int = 8192
    """Maximum number of uncommitted changes on the leader."""
    proposals_pending_bytes_max: int = 64 * MIB
    """Maximum size of the changes that the leader has not yet written to its log."""
    reads_pending_max: int = 8192
    """Maximum number of reads waiting on the leader."""
    log_bytes_max: int | None = None
    """Maximum size of a member's Raft log; by default, half of the available space on its drive. Writes fail with 507
    if no majority is below it."""
    journal_segment_bytes: int = 64 * MIB
    """Size of one file of the Raft log."""
    journal_tail_bytes: int | None = None
    """Raft log that is kept so that an offline member can catch up; by default, the size of the database, at least 1
    GiB."""
    journal_cache_bytes: int | None = None
    """Cache for the newest log entries; scales with memory, up to 16 MiB."""
    direct_read_bytes_max: int = 1024 * GIB
    """Largest database that API processes and stewards read directly, without RPC; 0 turns direct reads off."""
    feed_bytes_max: int = GIB
    """Maximum combined size of all change feeds, about five million changes of 120 bytes plus their key. Above it, the
    largest feeds are trimmed. The value on the steward's host applies."""
    scan_rows_max: int = 10_000
    """Maximum number of database rows that one read examines."""
    snapshot_bytes_per_s: int | None = None
    """Rate at which a member copies its database; by default, as fast as concurrent writes allow."""
    map_bytes: int | None = None
    """Maximum size of the database; reserves address space, not disk space."""
    preallocate_bytes: int = 32 * MIB
    """Disk space that a member preallocates for its database. It is enough for all commands that the member accepts
    before it detects a full disk."""
    free_bytes_min: int = 2 * GIB
    """Free space that a majority of the members must have; otherwise large writes fail with 507. Small writes continue
    down to a quarter of it, or twice `preallocate_bytes` if that is more."""
    free_percent_min: float = 5.0
    """The same minimum as a percentage of the drive; the larger of the two applies."""

    # Limits of the chunk daemons
    repair_host_bytes_per_s: int = 0
    """Maximum repair traffic to and from each host; 0 means two thirds of the host's link speed."""
    transfers_max: int = 64
    """Concurrent transfers per chunk daemon; even at the limit, up to half this many reads are admitted. While its disk
    is stalled, a daemon can use up to 192 MiB of additional buffers, or less under a memory limit."""
    disk_reserve_bytes: int = 256 * MIB
    """Space that a chunk daemon leaves free on its disk; chunks below 8 MiB may use up to half."""
    verified_after_read_max: int | None = None
    """Replicas per day that a chunk daemon verifies after client reads, not counting spot checks; scales with memory,
    up to 100,000, at 200 bytes each. 0 disables both."""
    repair_bytes_per_s: int | None = None

    # Limits of uploads
    part_bytes_min: int = 5 * MIB
    """Smallest part of a multipart upload, except for the last part; same as in S3."""
    upload_stragglers_max: int = 4
    """Chunks per upload that already have enough replicas, but are still waiting for their last one."""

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
    """Timeouts and intervals."""

    election_timeout_min_s: float = 0.5
    """Minimum time without a leader before a member starts an election; must exceed three heartbeats."""
    election_timeout_max_s: float = 1.0
    """Maximum time without a leader before a member starts an election; if above 1 s, also how long the status waits
    for a member."""
    heartbeat_s: float = 0.1
    """Interval between the leader's heartbeats."""
    leader_fallback_s: float = 1.0
    """Time without contact to a majority after which the leader steps down; must exceed one heartbeat."""
    request_deadline_s: float = 30.0
    """Timeout for a small request, from the API process to the disk."""
    metadata_deadline_s: float = 5.0
    """Timeout for one metadata read or write, including retries; a request that needs many of them gets 45 s more."""
    transfer_idle_s: float = 10.0
    """Time without progress after which a chunk goes to another disk, or waits for its drive."""
    slow_replica_s: float = 2.0
    """Time after which a read tries the next replica."""
    connect_s: float = 2.0
    """Timeout for connecting to a node; additional connections for transfers use `transfer_idle_s`."""
    reconnect_s: float = 1.0
    """Maximum delay between attempts to reconnect to a node."""
    renew_s: float = 600.0
    """Interval at which a running upload marks its chunks as in use, so that they are not deleted."""
    trash_s: float = 86400.0
    """How long a deleted chunk stays in its disk's trash, plus up to an hour; 0 turns the trash off."""
    compacted_pack_s: float = 86400.0
    """How long the old file of a compacted pack is kept, plus up to an hour; the time you have to copy a running disk.
    A nearly full disk deletes such files sooner."""
    horizon_s: float = 3600.0
    """Grace period before an unused chunk is deleted, so that reads can finish and uploads can reuse the chunk. A
    download that takes longer after the deletion of its object fails."""
    horizon_full_s: float = 180.0
    """Replaces `horizon_s` while a disk is nearly full. Uploads then renew their chunks 4 times within this period."""
    upload_abandoned_s: float = 604800.0
    lifecycle_day_s: float = 86400.0
    """Length of a day in lifecycle rules and archive restores, for tests; at least 0.1 s. Locks, and rules with a
    date, use real days."""
    feed_retention_s: float = 604800.0
    """How long a change feed keeps changes that all its targets have received."""
    late_acks_s: float = 0.2
    """Interval at which an API process records replicas that were stored after their write was acknowledged."""
    failed_login_s: float = 2.0
    """Maximum delay of the response to a failed authentication. Delays start after ten failures from one address, or
    from one IPv6 /64 network. Requests with a valid key are never delayed."""
    console_session_s: float = 43200.0
    shutdown_s: float = 10.0
    """Time that a process gets to stop before it is killed, not counting time in which its container or machine is
    paused."""
    restart_backoff_min_s: float = 0.2
    """Initial delay before the supervisor restarts a failed process; doubles with each failure."""
    restart_backoff_max_s: float = 10.0
    """Maximum delay before the supervisor restarts a failed process."""
    memory_wait_s: float | None = None
    """How long the queue for transfer memory can stall before transfers fail with 503 `SlowDown`; 5 s, or 20 s with
    little memory."""
    scrub_interval_s: float = 21600.0
    """Period in which a member verifies its whole database once; a large database takes longer."""
    absent_after_s: float = 900.0
    chunk_scrub_s: float = 1209600.0
    verify_after_read_age_s: float = 600.0
    """Age of an object below which a read causes only spot checks of its replicas."""
    space_age_s: float = 1.0
    """How long an API process caches the list of disks and the metadata revision."""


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
