"""The RPC service of metadata members: method numbers, and the messages in the frames' bodies.

Rules: all bodies are msgpack of the structs here (a Raft message is the union in `metaraft.raft.messages`); a value
that is only forwarded stays encoded (`msgspec.Raw`); fields are only ever added at the end, with a default.
"""

import enum
from collections import Counter
from collections.abc import Container, Mapping
from typing import Literal

import msgspec

from cluster.text import counted, human_bytes
from metaraft.protocol.iam.changes import Subjects
from metaraft.raft.history import Landmark
from metaraft.raft.membership import Change, Membership

SERVICE = "metaraft"
"""Name of the service in the handshake."""

NOT_AFTER_AHEAD_MS_MAX = 600_000
"""How far ahead of state time a command's `not_after_ms` may be: its result is stored until then."""

QUERY_BYTES_MAX = 256 * 1024
"""Largest encoded `QueryRequest`: the longest one names the 640 chunks of a 5 GiB object, 22 KiB."""

UNHASHED = "unhashed-"
"""An offer whose `blake3` begins with this has only a name there. The BLAKE3 is the piece after the last byte."""

IN_BATCHES = "batches-"
"""An offer whose `blake3` begins with this has only a name there, and its other fields describe the source at the start
of the copy. Each piece is a `metaraft.snapshot.batches.Batch`, and its `offset` is its number."""


class HashPoint(msgspec.Struct, frozen=True, array_like=True):
    """The set hash of all rows after applying an entry."""

    index: int
    set_hash: bytes


class Dispute(msgspec.Struct, frozen=True, array_like=True):
    """Diverged members: the different set hashes at one index, by slot."""

    index: int
    hashes: dict[int, bytes]

    def correct_hash(self, leader: int, majority: int) -> bytes | None:
        """The hash of a majority, or else the hash of the leader. None if neither is known."""
        if not self.hashes:
            return None
        most, count = Counter(self.hashes.values()).most_common(1)[0]
        return most if count >= majority else self.hashes.get(leader)


class Method(enum.IntEnum):
    """Methods of the service. `metaraft.protocol.authorization` checks who may call them.

    Only members call RAFT, NOTE, REPORT, INTRODUCE and SEND_COMMIT, which have no response, and HISTORY,
    SNAPSHOT_OFFER, SNAPSHOT_READ and SNAPSHOT_DONE. Only operators call CHANGE, MOVE_LEADER, BACKUP and SCRUB_MIRROR.
    Chunk daemons may not call COMMIT, READ, READ_AT, READ_AFTER, INDEX, DIRECT, NOTICE, FIND, HOST_KEYS and LOGS.

    The body of CHANGE is a `metaraft.raft.membership.Change`. Its response is empty, and is sent when the change is
    done. The body of NOTICE is an applied index, and its response is a `metaraft.direct.notices.Notice`. The body of
    FIND is a list of encoded `QueryRequest`s for objects, and its response is `metaraft.direct.notices.Answers`.
    SCRUB_MIRROR has no body, and its empty response is sent when the member has verified its mirror.
    The body of READ_AT is an index and an encoded `QueryRequest`. Its response is the `QueryResult`, or empty if the
    member has not applied that index. READ_AFTER has the same body, but the member waits for the index. Its response
    is a `metaraft.direct.notices.Answer`, or empty for an empty query. SEND_COMMIT has no body, and asks the leader for
    a heartbeat.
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
    DIRECT = 23  # callers of 17 would use the lock file beside the database
    READ_AT = 30
    READ_AFTER = 31
    SEND_COMMIT = 32
    HISTORY = 33
    LOGS = 40


type Role = Literal["leader", "follower", "candidate", "unreachable"]


class CommitResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to COMMIT, whose body is an encoded `Envelope`: the state time of the batch, and the `Result`."""

    state_time_ms: int
    result: msgspec.Raw


class ReadResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to READ, whose body is an encoded `QueryRequest`: the leader's current state time, and the
    `QueryResult`.

    `access_revision` rises with each change of access rules. Rules that were read at an earlier access revision may be
    out of date. 0 means unknown: any rule that was read earlier may be out of date then. `access_changes` says what
    has changed after the access revision of the request, as far as the member knows (`metaraft.protocol.iam.changes`).
    """

    state_time_ms: int
    answer: msgspec.Raw
    access_revision: int = 0
    access_changes: Subjects = ()


class IndexResponse(msgspec.Struct, frozen=True, array_like=True):
    """Response to INDEX, whose body is empty. Only the leader responds. A member that has applied `index` has every
    command that was acknowledged before the call."""

    index: int


class BackupRequest(msgspec.Struct, frozen=True, array_like=True):
    """Body of BACKUP, a transfer: requests a backup of the member's database that includes entry `at_least`.
    `metaraft.backup.backup_stream` has the format of the response."""

    at_least: int


class LeaderNote(msgspec.Struct, frozen=True, array_like=True):
    """The message that a leader sends to its followers each second.

    `safe_cut` is the log index up to which all members have acknowledged the entries. That stays true, so a late
    message is harmless. `state_time_ms` is the leader's state time when it sent the message. `dispute` names members
    whose rows differ. `need_snapshot` lists the slots whose next entry has been cut from the leader's log; their
    members fetch a snapshot, from one of the current followers in `sources` or else from the leader. `retained` has,
    for each slot that catches up by a snapshot, the index from which all members keep their logs for it. See
    `metaraft.snapshot.log_retention` for `needed_from`, and `metaraft.server.slowdown` for `slowdown`.
    """

    term: int
    safe_cut: int
    state_time_ms: int
    dispute: Dispute | None = None
    need_snapshot: tuple[int, ...] = ()
    retained: dict[int, int] = {}
    needed_from: int = 0
    sources: tuple[int, ...] = ()
    slowdown: int = 1
    commit: int = 0

    def sources_among(self, connected: Container[int]) -> list[int]:
        """The followers to ask for a snapshot, of those that the member is connected to."""
        return [slot for slot in self.sources if slot in connected and slot not in self.need_snapshot]


class MemberReport(msgspec.Struct, frozen=True, array_like=True):
    """Sent by a follower to the leader each second: its disk space, its wall clock for the clock skew alarm, the
    highest feature level that its program knows, its newest hash points (`metaraft.storage.divergence`), its
    incarnation, and whether its preallocated space is used up (`metaraft.journal.preallocation`).

    `log_bytes` counts only the log that the member cannot cut. `short_of_map` says that the space which it lacks is in
    its LMDB map. A member that `is_behind` has much of its log yet to apply. One that `is_copying` makes a copy of its
    database.
    """

    log_bytes: int
    short_of_space: bool
    wall_ms: int
    level: int = 1
    points: tuple[HashPoint, ...] = ()
    incarnation: str = ""
    room_used_up: bool = False
    short_of_map: bool = False
    is_behind: bool = False
    is_copying: bool = False


class SnapshotRequest(msgspec.Struct, frozen=True, array_like=True):
    """Body of SNAPSHOT_OFFER: requests a snapshot that goes beyond the entry `last_index`.

    The response is a `SnapshotInfo`, or Unavailable (CopyUnderWay) while the sender prepares the snapshot. With
    `takes_batches` the offer may be `IN_BATCHES`. Without `hash_first` the offer of an earlier release may be
    `UNHASHED`. `refused` is the `blake3` of the last offer, if that snapshot failed verification. The requester repeats
    `refused` until the sender has received it, which then creates a new snapshot.
    """

    last_index: int
    refused: str = ""
    hash_first: bool = True
    takes_batches: bool = False


class SnapshotPiece(msgspec.Struct, frozen=True, array_like=True):
    """Body of SNAPSHOT_READ, whose response is the bytes, and of SNAPSHOT_DONE, whose response is empty. `blake3`
    identifies the snapshot."""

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
    """Whether small objects should stay out of its database (`cluster.limits.LARGE_DATABASE_INLINE_BYTES`)."""
    may_be_fork: bool = False
    """Whether the member may be from a fork of the cluster. A client must not adopt its membership then."""
    is_asleep: bool = False
    """Whether the metadata has not changed for a while (`cluster.idle`)."""


class History(msgspec.Struct, frozen=True, array_like=True):
    """The body of HISTORY, and its response (`metaraft.server.peer_histories`).

    `committed` describes some committed entries, in order, and `end` the last entry of the log. All voters have once
    had the entry `acknowledged`. `forks` has the slots in which the sender has found another history. With
    `is_outvoted` the sender has found that it is the fork itself, and is about to end.
    """

    incarnation: str
    committed: tuple[Landmark, ...]
    end: Landmark
    acknowledged: int = 0
    forks: tuple[int, ...] = ()
    is_outvoted: bool = False

    @property
    def first_entry(self) -> int:
        """Nothing is known about the entries before this one."""
        return self.committed[0].entry if self.committed else 0


class Introduction(msgspec.Struct, frozen=True, array_like=True):
    """Body of INTRODUCE: the address of the sender by its membership, and the index of that membership. An address that
    no membership has yet comes with an index above all."""

    address: str
    index: int
    incarnation: str = ""


class MoveLeader(msgspec.Struct, frozen=True, array_like=True):
    """Body of MOVE_LEADER, whose response is empty and is sent once the leader is a follower."""

    slot: int


type MirrorState = Literal["current", "starting", "failed", "none", "off"]


class Mended(msgspec.Struct, frozen=True):
    """A member has rebuilt its files at `time_ms`, for a `cause`, from these `sources`. `doubt` says which changes it
    may lack, and is empty if it provably has all. `is_copy`: its folder was copied while it ran."""

    time_ms: int
    cause: str
    sources: tuple[str, ...]
    doubt: str = ""
    is_copy: bool = False

    def describe(self, member: str) -> str:
        """What happened, as a sentence."""
        whole = "it has all changes from before the copy" if self.is_copy else "no change was lost"
        return f"{member} mended itself from {' and '.join(self.sources)} ({self.cause}); {self.doubt or whole}"


class MirrorStatus(msgspec.Struct, frozen=True):
    """A member's mirror of the metadata on a data drive.

    In the state `none` the host has no data drive besides the member's own. `problem` says why there is no mirror, or
    why it cannot be renewed. `building` is the disk that gets a new base. `ahead` lists the folders of mirrors that
    have changes which the member has lost. The other fields describe a `current` mirror; `behind_s` is the age of the
    oldest change that it may lack. A mirror that `shares_drive` with its member is lost together with that drive.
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
    """The disks that cannot be read since a start, and may have a mirror that is ahead."""
    is_looking: bool = False
    """Whether the member has yet to try some disk."""
    is_missing: bool = False
    """Whether the member should have a mirror, has read its drives, and is still to write one."""
    is_undecided: bool = False
    """Whether a new disk of the host, which the member could not read yet, may be the place for a mirror."""

    def fault(self, member: str) -> str:
        """What is wrong, as a sentence; empty if nothing is."""
        if self.is_missing:
            remedy = f"; it is writing one to {self.building}" if self.building else ""
            return f"{member} has no mirror of the metadata yet{remedy}"
        if not self.problem or self.state not in ("current", "failed"):
            return ""
        what = "has no current mirror" if self.state == "failed" else "could not renew its mirror"
        remedy = f"; it is writing a new one to {self.building}" if self.building else ""
        return f"{member} {what} of the metadata ({self.problem}){remedy}"


class CatchUp(msgspec.Struct, frozen=True):
    """How a member that lags catches up. It has yet to apply `entries`.

    In the `step` "log" it gets and applies them. In the step "copy" it has `bytes_done` of the `bytes_total` of a
    snapshot from the slot `source`, and in the step "check" it has verified this many. `failure` says why the last
    snapshot failed.
    """

    step: Literal["log", "copy", "check"]
    entries: int
    source: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    failure: str = ""

    def describe(self, member: str, names: Mapping[int, str]) -> str:
        """The state as a sentence. `names` has the members by slot."""
        source, size = names.get(self.source, "another member"), human_bytes(self.bytes_total)
        if self.step == "log":
            return f"{member} is catching up from the log, and has {counted(self.entries, 'entry', 'entries')} left"
        percent = 100 * self.bytes_done // max(1, self.bytes_total)
        if self.step == "check":
            what = f"is verifying the {size} of metadata that it has copied from {source}, and is at {percent} %"
        elif self.bytes_total:
            what = f"is copying the metadata from {source}, and has {percent} % of {size}"
        else:
            what = "is waiting for a copy of the metadata"
        return f"{member} {what}{self.failure and '; the last attempt failed: '}{self.failure}"


type CopyPurpose = Literal["another member", "a backup", "a mirror", "a compaction"]


class CopyProgress(msgspec.Struct, frozen=True, array_like=True):
    """A copy that a member makes of its database, and how much of its present step is done."""

    purpose: CopyPurpose
    step: Literal["copy", "check", "send"]
    percent: int

    def describe(self, member: str) -> str:
        """The state as a sentence."""
        verb = {"copy": "making", "check": "verifying", "send": "sending"}[self.step]
        purpose = "a backup or a check" if self.purpose == "a backup" else self.purpose  # their requests are alike
        return f"{member} is {verb} a copy of the metadata for {purpose}, and is at {self.percent} %"


class LogEnd(msgspec.Struct, frozen=True, array_like=True):
    """The last entry in the log of an incarnation. See `metaraft.server.read_only` for `is_read_only`."""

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
    """Why a leader refuses commands that need space, or why a follower has no room (LogFull, NoSpace); why the
    member writes nothing (DriveReadOnly, DriveHangs); or empty."""
    skew_ms: int = 0
    """Difference between the leader's wall clock and that of the member that differs most."""
    error: str = ""
    compared: int = 0
    """Newest index at which a majority is known to have equal rows."""
    differing: dict[int, str] = {}
    """Leader only, by slot: why a member's rows count as diverged."""
    rows: int = 0
    walk_rows: int = 0
    """Rows that the running scrub has read."""
    walked_ms: int = 0
    """Wall clock time when the last complete scrub ended."""
    level_max: int = 0
    """Leader only: the highest feature level that all members know; 0: not known."""
    drive: str = ""
    """The drive that holds the member's folder (`cluster.volumes`); empty: not known."""
    is_learner: bool = False
    """By its own log, the member has no vote."""
    membership_index: int = 0
    """The index of the membership that the member has applied."""
    mirror: MirrorStatus | None = None
    """None from a release without mirrors."""
    shortage: str | None = None
    """Why this member itself has no room, with the remedy; empty if it has. None from an earlier release."""
    sync_s: float = 0.0
    """How long a sync of its disk usually takes; 0: not known."""
    catch_up: CatchUp | None = None
    database_bytes: int = 0
    """The part of the map that rows fill."""
    map_bytes: int = 0
    """The LMDB map that the process has; 0 from an earlier release."""
    log_end: LogEnd | None = None
    processor_s: float = 0.0
    drive_s: float = 0.0
    """The parts of `sync_s` (`cluster.waits.UsualSync`); 0 from an earlier release."""
    page_s: float = 0.0
    """How long a page takes that is not cached; 0 unless the database is large and has recently needed some."""
    forks: tuple[int, ...] = ()
    """The slots that had another history than this member when it last heard of them."""
    is_set_back: bool = False
    """Whether the member has lost entries that it had acknowledged, and has not got them again."""
    copies: tuple[CopyProgress, ...] = ()
    walk_s: float = 0.0
    """How long a whole scrub takes, with its rests; 0: not known."""


encode = msgspec.msgpack.Encoder().encode
decode_commit_response = msgspec.msgpack.Decoder(CommitResponse).decode
decode_read_response = msgspec.msgpack.Decoder(ReadResponse).decode
decode_index_response = msgspec.msgpack.Decoder(IndexResponse).decode
decode_backup_request = msgspec.msgpack.Decoder(BackupRequest).decode
decode_note = msgspec.msgpack.Decoder(LeaderNote).decode
decode_report = msgspec.msgpack.Decoder(MemberReport).decode
decode_snapshot_request = msgspec.msgpack.Decoder(SnapshotRequest).decode
decode_snapshot_piece = msgspec.msgpack.Decoder(SnapshotPiece).decode
decode_members = msgspec.msgpack.Decoder(MembersResponse).decode
decode_change = msgspec.msgpack.Decoder[Change](Change).decode
decode_history = msgspec.msgpack.Decoder(History).decode
decode_introduction = msgspec.msgpack.Decoder(Introduction).decode
decode_move = msgspec.msgpack.Decoder(MoveLeader).decode
decode_status = msgspec.msgpack.Decoder(MemberStatus).decode
