"""The RPC service of metadata members: method numbers, and the messages in the frames' bodies.

Rules: all bodies are msgpack of the structs here (a Raft message is the union in `metaraft.raft.messages`); a value
that is only forwarded stays encoded (`msgspec.Raw`); fields are only ever added at the end, with a default.
"""

import enum
from collections import Counter
from collections.abc import Container, Mapping
from typing import Literal

import msgspec

from cluster.text import human_bytes, plural_with_commas
from metaraft.protocol.iam.changes import Subjects
from metaraft.raft.history import Landmark
from metaraft.raft.membership import Change, Membership

SERVICE = "metaraft"
"""Name of the service in the handshake."""

NOT_AFTER_AHEAD_MS_MAX = 600_000
"""How far a command's deadline `not_after_ms` may be ahead of the cluster clock (state time). The limit exists because
the command's result is stored until that deadline."""

QUERY_BYTES_MAX = 256 * 1024
"""The maximum size of an encoded `QueryRequest`. The largest real query lists the 640 chunks of a 5 GiB object, and has
22 KiB."""


BATCHED_OFFER_PREFIX = "batches-"
"""The prefix of a snapshot offer's `blake3` field when the snapshot is sent in batches. The field is then only an
identifier, and the offer's other fields describe the source at the start of the copy. Each piece is a
`metaraft.snapshot.batches.RowBatch`, and its `offset` is the batch number."""


class SetHashAtIndex(msgspec.Struct, frozen=True, array_like=True):
    """The hash over all rows of a member's database (the set hash) after the log entry `index` has been applied."""

    index: int
    set_hash: bytes


class Divergence(msgspec.Struct, frozen=True, array_like=True):
    """Evidence that the members' databases have diverged: each member's hash of all rows at the log entry `index`,
    keyed by the member's slot."""

    index: int
    hashes: dict[int, bytes]

    def majority_or_leader_hash(self, leader: int, majority: int) -> bytes | None:
        """Return the hash that counts as correct: the hash of a majority, or otherwise the leader's hash. Returns None
        if neither is known."""
        if not self.hashes:
            return None
        most, count = Counter(self.hashes.values()).most_common(1)[0]
        return most if count >= majority else self.hashes.get(leader)


class Method(enum.IntEnum):
    """The RPC methods of a member. `metaraft.protocol.authorization` checks who may call them.

    Only members call RAFT, `NOTE`, REPORT, INTRODUCE and SEND_COMMIT, which have no response, and HISTORY,
    SNAPSHOT_OFFER, SNAPSHOT_READ and SNAPSHOT_DONE. Only operators call CHANGE, MOVE_LEADER, BACKUP and SCRUB_MIRROR.
    Chunk daemons may not call COMMIT, READ, READ_AT, READ_AFTER, INDEX, DIRECT, NOTICE, FIND, HOST_KEYS and LOGS.

    The bodies that have no struct in this module:

    * CHANGE: the body is a `metaraft.raft.membership.Change`. The empty response is sent when the change is complete.
    * NOTICE: the body is an applied index, and the response is a `metaraft.direct.notices.Notice`.
    * FIND: the body is a list of encoded `QueryRequest`s for objects, and the response is
      `metaraft.direct.notices.FindResponse`.
    * SCRUB_MIRROR: there is no body. The empty response is sent when the member has verified its mirror.
    * READ_AT: the body is an index and an encoded `QueryRequest`. The response is the `QueryResult`, or empty if the
      member has not applied that index.
    * READ_AFTER: the body is as for READ_AT, but the member waits for the index. The response is a
      `metaraft.direct.notices.Answer`, or empty for an empty query.
    * SEND_COMMIT: there is no body. It requests a heartbeat from the leader.
    * STANDBY, STANDBY_CONTACTS: see `metaraft.protocol.standbys`.
    * SKIP_STANDBYS: there is no body, and the response is empty. It ends the wait of `metaraft.server.start_wait`.
    """

    RAFT = 1
    COMMIT = 2
    READ = 3
    STATUS = 4
    NOTE = 5
    REPORT = 6
    SNAPSHOT_OFFER = 7
    SNAPSHOT_READ = 8
    SNAPSHOT_DONE = 9
    MEMBERS = 10
    CHANGE = 11
    MOVE_LEADER = 12
    INDEX = 15
    BACKUP = 16
    NOTICE = 18
    FIND = 19
    HOST_KEYS = 20
    INTRODUCE = 21
    SCRUB_MIRROR = 22
    # RPC method number 17 is not reused, because older releases that call it would use the database's lock file.
    DIRECT = 23
    READ_AT = 30
    READ_AFTER = 31
    SEND_COMMIT = 32
    HISTORY = 33
    LOGS = 40
    STANDBY = 50
    STANDBY_CONTACTS = 51
    SKIP_STANDBYS = 52


type Role = Literal["leader", "follower", "candidate", "unreachable"]

type StartState = Literal["waiting", "running", "stopped"]
"""Whether a member waits for the standbys after a start (`metaraft.server.start_wait`). If its wait is over, the state
says whether it is connected to a majority that does not include the recipient."""


class CommitResponse(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Response to COMMIT, whose body is an encoded `Envelope`. Has the cluster clock (state time) of the command's
    batch, and the `Result`."""

    state_time_ms: int
    result: msgspec.Raw


class ReadResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to READ, whose body is an encoded `QueryRequest`: the leader's current state time, and the
    `QueryResult`.

    `access_revision` increases with each change of access rules. Rules that were read at an earlier access revision may
    be out of date. 0 means unknown, and any rule that was read earlier may be out of date then. `access_changes` lists
    what has changed since the access revision in the request, as far as the member knows
    (`metaraft.protocol.iam.changes`).

    `is_primary` is False if the rows that the query has read are fenced, or if the cluster waits for its standbys.
    """

    state_time_ms: int
    answer: msgspec.Raw
    access_revision: int = 0
    access_changes: Subjects = ()
    is_primary: bool = True


class IndexResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to INDEX, whose body is empty. Only the leader responds. A member that has applied `index` has every
    command that was acknowledged before the call."""

    index: int


class BackupRequest(msgspec.Struct, frozen=True, array_like=True):
    """Body of BACKUP, a streaming call that requests a backup of the member's database that includes the log entry
    `at_least`. `metaraft.backup.backup_stream` has the format of the response."""

    at_least: int


class LeaderUpdate(msgspec.Struct, frozen=True, array_like=True):
    """The status message that a leader sends to its followers every second.

    * `safe_cut` is the log index up to which all members have acknowledged the entries. That fact stays true, so a late
      message is harmless.
    * `state_time_ms` is the leader's state time when it sent the message.
    * `dispute` identifies members whose rows differ.
    * `need_snapshot` lists the slots whose next entry has been truncated from the leader's log. Their members fetch a
      snapshot from one of the up-to-date followers in `sources`, or otherwise from the leader.
    * `retained` has, for each slot that catches up from a snapshot, the index from which all members keep their logs
      for it.

    See `metaraft.snapshot.log_retention` for `needed_from`, `metaraft.server.slowdown` for `slowdown`, and
    `metaraft.server.start_wait` for `is_wait_over`.
    """

    term: int
    safe_cut: int
    state_time_ms: int
    dispute: Divergence | None = None
    need_snapshot: tuple[int, ...] = ()
    retained: dict[int, int] = {}
    needed_from: int = 0
    sources: tuple[int, ...] = ()
    slowdown: int = 1
    commit: int = 0
    is_wait_over: bool = True

    def connected_snapshot_sources(self, connected: Container[int]) -> list[int]:
        """Return the slots of the followers that can provide a snapshot and are in `connected`."""
        return [slot for slot in self.sources if slot in connected and slot not in self.need_snapshot]


class MemberReport(msgspec.Struct, frozen=True, array_like=True):
    """The report that a follower sends to the leader every second.

    It has the follower's disk space, its wall clock for the clock skew alarm, the highest feature level that its
    release supports, its newest row hashes (`metaraft.storage.divergence`) and its incarnation. `room_used_up` means
    that its preallocated space is exhausted (`metaraft.journal.preallocation`).

    `log_bytes` counts only the log that the member cannot truncate. `short_of_map` means that the lack of space is in
    its LMDB map. `is_behind` means that much of its log is not applied yet, and `is_copying` that it is copying its
    database. `is_on_ssd` is set only by the members of a `trilith server`. `has_reserve` means that the member
    has space for small writes, even if it is `short_of_space`. `knows_newer_mirror` means that a mirror has changes
    that the member lacks. `lacks_mirror` means that the member would refuse changes as the leader
    (`metaraft.mirror.second_drive`).
    """

    log_bytes: int
    short_of_space: bool
    wall_ms: int
    level: int = 1
    points: tuple[SetHashAtIndex, ...] = ()
    incarnation: str = ""
    room_used_up: bool = False
    short_of_map: bool = False
    is_behind: bool = False
    is_copying: bool = False
    is_on_ssd: bool = False
    has_reserve: bool = False
    knows_newer_mirror: bool = False
    lacks_mirror: bool = False


class SnapshotRequest(msgspec.Struct, frozen=True, array_like=True):
    """Body of SNAPSHOT_OFFER: requests a Raft snapshot that is newer than the log entry `last_index`.

    The response is a `SnapshotInfo`, or Unavailable (CopyUnderWay) while the sender prepares the snapshot.

    A member sets `takes_batches`, and gets an offer with `BATCHED_OFFER_PREFIX`. A standby gets a file. `refused` is
    the `blake3` of the last offer, if that snapshot failed verification. The requester repeats `refused` until the
    sender has received it and creates a new snapshot.
    """

    last_index: int
    refused: str = ""
    hash_first: bool = True  # unused; it keeps the position of `takes_batches`
    takes_batches: bool = False


class SnapshotPiece(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a byte range of a Raft snapshot, which `blake3` identifies. It is the body of SNAPSHOT_READ, whose
    response is the bytes, and of SNAPSHOT_DONE, whose response is empty."""

    blake3: str
    offset: int = 0
    length: int = 0


class MembersResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to MEMBERS, whose body is empty: the membership as this member knows it.

    `applied` is the membership at the applied index, and `in_force` the membership at the end of the log. Only the
    leader fills `lacking`: for each other slot that responded recently, the number of entries that the slot lags
    behind. `slow_sync_s` is the longest recent sync of any member, if one was slow. `is_idle`: see `cluster.idle`.
    """

    slot: int
    incarnation: str
    leader: int | None
    applied: Membership
    in_force: Membership
    committed: bool
    lacking: dict[int, int] = {}
    slow_sync_s: float = 0.0
    is_idle: bool = False
    is_large: bool = False
    """Whether the member's database is so large that clients should store fewer objects inline in the metadata
    (`cluster.limits.LARGE_DATABASE_INLINE_BYTES`)."""
    may_be_fork: bool = False
    """Whether the member may be from a fork (a diverged copy) of the cluster. A client must not adopt such a member's
    membership."""
    is_asleep: bool = False
    """Whether the metadata has not changed for a while (`cluster.idle`)."""


class History(msgspec.Struct, frozen=True, array_like=True):
    """A summary of a member's Raft log, which members exchange to detect forks. It is the body and the response of
    HISTORY (`metaraft.server.peer_histories`).

    `committed` describes some committed entries, in order, and `end` describes the last entry of the log.
    `acknowledged` is an entry that all voters have had at some time. `forks` lists the slots in which the sender has
    found a different history. `is_outvoted` means that the sender has found itself to be the fork, and is about to
    exit. `drive` identifies the sender's drive, so that a leader knows it before it counts any response of the sender.
    """

    incarnation: str
    committed: tuple[Landmark, ...]
    end: Landmark
    acknowledged: int = 0
    forks: tuple[int, ...] = ()
    is_outvoted: bool = False
    start: StartState = "running"
    drive: str = ""

    @property
    def first_described_log_index(self) -> int:
        """The first log entry that this summary describes, or 0. It has no information about earlier entries."""
        return self.committed[0].entry if self.committed else 0


class AddressAnnouncement(msgspec.Struct, frozen=True, array_like=True):
    """Body of INTRODUCE, by which a member announces its address to another member. `index` is the log index of the
    membership that has this address. An address that is not in any membership yet is sent with an index higher than all
    real indexes."""

    address: str
    index: int
    incarnation: str = ""


class MoveLeader(msgspec.Struct, frozen=True, array_like=True):
    """Body of MOVE_LEADER, which transfers the leadership to the member in `slot`. The empty response is sent once the
    old leader has become a follower."""

    slot: int


type MirrorState = Literal["current", "starting", "failed", "none", "off"]


class Mended(msgspec.Struct, frozen=True):
    """The record that a member has rebuilt its damaged files from `sources` at `time_ms`.

    `cause` is the reason for the repair. `doubt` describes the changes that the member may have lost, and is empty if
    it provably has all. `is_copy` means that its folder was copied while it was running, and `is_failover` that it has
    moved to the drive of its mirror.
    """

    time_ms: int
    cause: str
    sources: tuple[str, ...]
    doubt: str = ""
    is_copy: bool = False
    is_failover: bool = False

    def describe(self, member: str) -> str:
        """Return a sentence for the operator that describes the repair."""
        completeness = (
            "it has all changes that were made before its folder was copied" if self.is_copy else "no change was lost"
        )
        return (
            f"{member} repaired its metadata from {' and '.join(self.sources)} ({self.cause}); "
            f"{self.doubt or completeness}"
        )


MIRROR_UNAVAILABLE = "MirrorUnavailable"
"""The `refusal` of a member that works, but can commit nothing because the drive of its mirror does not."""


class MirrorStatus(msgspec.Struct, frozen=True):
    """The status of a member's mirror, the copy of the metadata that it keeps on a data drive.

    The state `none` means that the host has no data drive besides the member's own drive. `problem` is the reason why
    there is no mirror, or why it cannot be renewed. `building` is the disk to which a new base copy is being written.
    `ahead` lists the folders of mirrors that have changes which the member has lost.

    The other fields describe a `current` mirror. `behind_s` is the age of the oldest change that the mirror may lack.
    `shares_drive` means that the mirror is on the member's own drive, and would be lost with it.
    """

    state: MirrorState
    problem: str = ""
    building: str = ""
    ahead: tuple[str, ...] = ()
    disk: str = ""
    folder: str = ""
    last_index: int = 0
    behind_s: float = 0.0
    bytes_used: int = 0
    verified_ms: int = 0
    shares_drive: bool = False
    mended: Mended | None = None
    awaited: tuple[str, ...] = ()
    """The disks that have been unreadable since the member started, and that may have a mirror with newer changes than
    the member."""
    is_looking: bool = False
    """Whether the member is still searching its host's disks for mirrors (copies of its metadata)."""
    is_missing: bool = False
    """Whether the member has checked its drives and should have a mirror, but has not written one yet."""
    is_undecided: bool = False
    """Whether the host has a new disk that the member could not read yet, and that may be suitable for a mirror."""
    is_paired: bool = False
    """Whether the member commits only together with the other drive of its server, which can therefore replace it."""
    refuses_changes: bool = False
    """Whether the member, as the leader, refuses most changes until it has a mirror on another drive again."""

    def describe_problem(self, member: str) -> str:
        """Return a sentence for the operator that describes the problem with the mirror, or an empty string if there is
        none."""
        if self.is_missing:
            remedy = f"; a mirror is being written to {self.building}" if self.building else ""
            return f"{member} has no mirror of the metadata yet{remedy}"
        if not self.problem or self.state not in ("current", "failed"):
            return ""
        what = "has no current mirror" if self.state == "failed" else "could not renew its mirror"
        remedy = f"; a new mirror is being written to {self.building}" if self.building else ""
        return f"{member} {what} of the metadata ({self.problem}){remedy}"


class CatchUp(msgspec.Struct, frozen=True):
    """The progress of a lagging member that is catching up. `entries` is the number of log entries that it has yet to
    apply.

    In the `step` "log", the member receives and applies entries. In the step "copy", it has received `bytes_done` of
    the `bytes_total` of a snapshot from the slot `source`. In the step "check", it has verified `bytes_done`. `failure`
    is the reason why the last snapshot failed.
    """

    step: Literal["log", "copy", "check"]
    entries: int
    source: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    failure: str = ""

    def describe(self, member: str, names: Mapping[int, str]) -> str:
        """Return a sentence for the operator that describes the progress. `names` maps slots to member names."""
        source, size = names.get(self.source, "another member"), human_bytes(self.bytes_total)
        if self.step == "log":
            return (
                f"{member} is catching up from the log, and has "
                f"{plural_with_commas(self.entries, 'entry', 'entries')} left"
            )
        percent = 100 * self.bytes_done // max(1, self.bytes_total)
        if self.step == "check":
            what = f"is verifying the {size} of metadata that it has copied from {source} ({percent} % done)"
        elif self.bytes_total:
            what = f"is copying the metadata from {source}, and has received {percent} % of {size}"
        else:
            what = "is waiting for a copy of the metadata"
        return f"{member} {what}{self.failure and '; the last attempt failed: '}{self.failure}"


type CopyPurpose = Literal["another member", "a backup", "a mirror", "a compaction"]


class CopyProgress(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a copy that a member is making of its database. `percent` applies to the current `step`."""

    purpose: CopyPurpose
    step: Literal["copy", "check", "send"]
    percent: int

    def describe(self, member: str) -> str:
        """Return a sentence for the operator that describes the progress."""
        verb = {"copy": "making", "check": "verifying", "send": "sending"}[self.step]
        # A backup and `trilith check` send the same request for a database copy, so the member cannot tell them apart.
        purpose = "a backup or a check" if self.purpose == "a backup" else self.purpose
        return f"{member} is {verb} a copy of the metadata for {purpose} ({self.percent} % done)"


class LogEnd(msgspec.Struct, frozen=True, array_like=True):
    """The term and index of the last entry in a member's Raft log. `metaraft.server.read_only` explains
    `is_read_only`."""

    incarnation: str
    term: int
    index: int
    is_read_only: bool = False


class MemberStatus(msgspec.Struct, frozen=True, array_like=True):
    """Response to STATUS, whose body is empty: one member's view of itself. Not linearizable. `set_hash` is the hash of
    all rows at `applied`, in hex; `since_ms` the wall clock time when the process started. For an unreachable member
    the client fills in slot, name, role "unreachable" and `error`."""

    slot: int
    name: str
    role: Role
    term: int = 0
    leader: int | None = None
    commit: int = 0
    applied: int = 0
    last_index: int = 0
    revision: int = 0
    set_hash: str = ""
    log_bytes: int = 0
    free_bytes: int = 0
    state_time_ms: int = 0
    version: str = ""
    pid: int = 0
    since_ms: int = 0
    level: int = 0
    refusal: str = ""
    """An error code, or empty. It states why a leader refuses commands that need space or why a follower has no free
    space (LogFull, NoSpace), or why the member cannot write at all (DriveReadOnly, DriveHangs, MirrorUnavailable)."""
    skew_ms: int = 0
    """The largest difference between the leader's wall clock and another member's wall clock."""
    error: str = ""
    compared: int = 0
    """The newest log index at which a majority of the members is known to have identical rows."""
    differing: dict[int, str] = {}
    """The reason why each member whose metadata differs from the other members' counts as diverged, keyed by the
    member's slot. Only the leader sets this field."""
    rows: int = 0
    walk_rows: int = 0
    """The number of rows that the running scrub of the database has read."""
    walked_ms: int = 0
    """Wall clock time when the last complete scrub ended."""
    level_max: int = 0
    """The highest feature level to which the cluster may be raised, or 0 if unknown. Only the leader sets this."""
    drive: str = ""
    """The drive that holds the member's folder (`cluster.volumes`), or empty if unknown."""
    is_learner: bool = False
    """Whether the member is a non-voting learner, according to its own log."""
    membership_index: int = 0
    """The Raft log index of the newest membership change that the member has applied."""
    mirror: MirrorStatus | None = None
    """The status of the member's mirror, or None if the member runs a release without mirrors."""
    shortage: str | None = None
    """A message that explains why this member is out of space and how to fix it. It is empty if the member has free
    space, and None if the member runs an earlier release."""
    sync_s: float = 0.0
    """How long an fsync on the member's disk usually takes, or 0 if unknown."""
    catch_up: CatchUp | None = None
    database_bytes: int = 0
    """The number of bytes of the LMDB map that rows occupy."""
    map_bytes: int = 0
    """The size of the member's LMDB map, which is the maximum size of its database. An earlier release reports 0."""
    log_end: LogEnd | None = None
    processor_s: float = 0.0
    drive_s: float = 0.0
    """The part of `sync_s` that is spent waiting for the drive. `processor_s` is the part in which the thread runs or
    waits for a CPU (`cluster.waits.TypicalSyncTimes`). An earlier release reports 0."""
    page_s: float = 0.0
    """How long it takes to read a database page that is not cached. It is 0 unless the database is large and has
    recently read such pages."""
    forks: tuple[int, ...] = ()
    """The slots of the members whose Raft log had forked from this member's log at their last contact."""
    is_set_back: bool = False
    """Whether the member has lost log entries that it had acknowledged, and has not received them again."""
    copies: tuple[CopyProgress, ...] = ()
    walk_s: float = 0.0
    """How long a complete scrub of the database takes, including its pauses, or 0 if unknown."""
    upgrade_blocker: str = ""
    """What this member's host lacks for the raise to `LEVEL_MIN` (`metaraft.protocol.upgrade`), or empty."""
    upgrade_failure: str = ""
    """Why this member's attempts at that raise keep failing, or empty."""


encode = msgspec.msgpack.Encoder().encode
decode_commit_response = msgspec.msgpack.Decoder(CommitResponse).decode
decode_read_response = msgspec.msgpack.Decoder(ReadResponse).decode
decode_index_response = msgspec.msgpack.Decoder(IndexResponse).decode
decode_backup_request = msgspec.msgpack.Decoder(BackupRequest).decode
decode_leader_update = msgspec.msgpack.Decoder(LeaderUpdate).decode
decode_member_report = msgspec.msgpack.Decoder(MemberReport).decode
decode_snapshot_request = msgspec.msgpack.Decoder(SnapshotRequest).decode
decode_snapshot_piece = msgspec.msgpack.Decoder(SnapshotPiece).decode
decode_members = msgspec.msgpack.Decoder(MembersResponse).decode
decode_change = msgspec.msgpack.Decoder[Change](Change).decode
decode_history = msgspec.msgpack.Decoder(History).decode
decode_address_announcement = msgspec.msgpack.Decoder(AddressAnnouncement).decode
decode_move_leader = msgspec.msgpack.Decoder(MoveLeader).decode
decode_status = msgspec.msgpack.Decoder(MemberStatus).decode
