"""Notices: the Raft state that a member publishes in shared memory, so that reads on its host need no ReadIndex round.

A member updates its notice in each step, before it sends any message. So while the member's process runs, the notice
has the highest term in which the member has sent a message.

Suppose that, after a read has arrived, the leader of a term and a majority of its membership all show that term and
that membership. Then no later leader had been elected when the read arrived. So every committed write is from an
earlier term, or was proposed by this leader. The leader's notice has the keys of the writes that its database still
lacks, as a set of hashes. It also has the commit index, and any database that has applied this index can answer any
query. None of this depends on a clock.

A member also sends its notice on request, to a reader on another host that specifies the applied index of a database
there. The leader's notice then has the keys of the writes that this database lacks. A reader without a database sends
its queries to the leader instead. The leader answers them from its own database, immediately after it has made its
notice.

Shared memory has no lock. A checksum rejects a notice that is read while it is written, and each of these orders has a
memory barrier:

* The member commits to its database, then writes the notice, and then sends messages.
* A reader copies the notices, then reads the database, and then checks its connections.

A read arrives through a socket, so the kernel's locks order its arrival before the copy of the notices.
"""

import struct
import zlib
from collections.abc import Sequence
from functools import lru_cache
from math import inf
from typing import NamedTuple

import msgspec

from metaraft.protocol.iam.changes import Subjects
lazy from metaraft.raft.core import CoreStatus

NO_VOTE = -1
"""The value of `Notice.membership` if the member is not a voter, or if its membership is not committed."""

NOT_OFFERED = -1
"""The value of `Notice.applied` if the member's database must not be read."""

QUERIES_MAX = 128
"""The maximum number of queries in one FIND request. This is a few milliseconds of work."""

_KEY_BYTES = 1024  # size of the bitmap of recently changed keys; a busy follower lags by a few hundred writes

ALL_KEYS = (1 << 8 * _KEY_BYTES) - 1

_NOTICE = struct.Struct(f"<Qq?d{_KEY_BYTES}sBqq??f")
_CHECKSUM = struct.Struct("<I")
_CRC32_RESIDUE = 0x2144DF1C  # the CRC32 of any data that ends with its own correct CRC32

NOTICE_BYTES = _NOTICE.size + _CHECKSUM.size


class Notice(NamedTuple):
    """The Raft state that one member publishes for direct reads.

    * `membership`: the log index of the membership in force, or `NO_VOTE`.
    * `readable`: True if the member is the leader and the database has all entries of earlier terms.
    * `at`: the time of the notice, from `time.monotonic`.
    * `lacking`: the keys whose writes the database may lack, encoded by `encode_key_bitmap`.
    * `majority`: the size of a majority in that membership.
    * `applied`: the applied index of the database, or `NOT_OFFERED`.
    * `is_large`: whether the database is too large for the page cache (`metaraft.rows.cold_pages`).
    * `may_stall`: whether the member's drive may have spun down, or is stalled.
    * `stalled_s`: how long the member has been waiting for a slow sync, or 0.
    """

    term: int
    membership: int
    readable: bool
    at: float
    lacking: bytes
    majority: int
    applied: int
    commit: int = 0
    is_large: bool = False
    may_stall: bool = False
    stalled_s: float = 0.0


class DirectReadOffer(msgspec.Struct, frozen=True, array_like=True):
    """A member's response to the RPC method DIRECT, which describes its database. It is followed by file descriptors
    for the shared memory with the member's Raft state, for LMDB's lock table, and for the page checksums.

    `file` is the device and the inode of the database file.
    """

    pid: int
    schema: int
    level: int
    directory: str
    file: tuple[int, int]


type Answer = tuple[bytes, int, Subjects]
"""The answer to a query: the encoded result, the current revision of the access rules, and the users, keys and buckets
(subjects) whose permissions have changed since the revision that the query carried."""


class FindResponse(msgspec.Struct, frozen=True, array_like=True):
    """A member's response to the RPC method FIND: its encoded Raft state (`notice`), and the answers to as many of the
    first queries as it had time for."""

    notice: bytes
    answers: Sequence[Answer]


class NoticeEncoder:
    """Encodes the notices in which one member publishes its Raft state. Does no I/O."""

    def __init__(self, slot: int, incarnation: str) -> None:
        self._slot = slot
        self._incarnation = incarnation
        self._membership: object = None
        self._majority = 0  # cached from `_membership`, because the Raft state is published in every step
        self._votes = False
        self._keys, self._lacking = 0, encode_key_bitmap(0)
        self._led_term = 0
        self._inherited = 0  # commit index that covers all log entries from terms before `_led_term`

    def encode(
        self,
        status: CoreStatus,
        applied: int,
        unapplied_keys: int,
        now: float,
        *,
        offered: bool,
        is_large: bool = False,
        may_stall: bool = False,
        stalled_s: float = 0.0,
    ) -> bytes:
        """Encode the Raft state that a member publishes (a `Notice`), for a database that is at index `applied` and may
        lack the writes to `unapplied_keys`."""
        membership = status.membership
        if membership is not self._membership:
            self._membership, self._majority = membership, membership.majority
            self._votes = membership.is_voter(self._slot, self._incarnation)
        if unapplied_keys is not self._keys:
            self._keys, self._lacking = unapplied_keys, encode_key_bitmap(unapplied_keys)
        votes = self._votes and membership.index <= status.commit
        if status.may_read and status.term != self._led_term:
            self._led_term, self._inherited = status.term, status.commit
        readable = status.may_read and applied >= self._inherited
        index = membership.index if votes else NO_VOTE
        lacking, applied = self._lacking, applied if offered else NOT_OFFERED
        notice = status.term, index, readable, now, lacking, self._majority, applied, status.commit
        return encode_notice((*notice, is_large, may_stall, stalled_s))


def key_to_bitmap(key: str) -> int:
    """Return a bitmap of key hashes that contains only this object key. Combine such bitmaps with `|`."""
    return 1 << _key_bit_position(key)


def encode_key_bitmap(keys: int) -> bytes:
    return keys.to_bytes(_KEY_BYTES, "little")


def _may_lack_write_to_key(notice: Notice, key: str) -> bool:
    """Return whether a write to this key, in any bucket, may be committed but missing from the database of the member
    that published `notice`."""
    byte, bit = divmod(_key_bit_position(key), 8)
    return bool(notice.lacking[byte] >> bit & 1)


def _key_bit_position(key: str) -> int:
    return zlib.crc32(key.encode()) % (8 * _KEY_BYTES)


def encode_notice(notice: tuple[object, ...]) -> bytes:
    """Encode a `Notice`, or a tuple of its fields, and append a checksum."""
    packed = _NOTICE.pack(*notice)
    return packed + _CHECKSUM.pack(zlib.crc32(packed))


@lru_cache(maxsize=8)  # cached, because many reads decode the same published Raft state
def decode_notice(data: bytes) -> Notice | None:
    """Decode a member's published Raft state. Return None if it was copied while the member was writing it, or is from
    another version."""
    return (
        Notice(*_NOTICE.unpack_from(data)) if len(data) == NOTICE_BYTES and zlib.crc32(data) == _CRC32_RESIDUE else None
    )


@lru_cache(maxsize=8)
def quorum_size_if_readable(*notices: Notice | None) -> int:
    """Return the quorum size published by the first member whose database may be read directly, or 0 if there is no
    such member."""
    return next((notice.majority for notice in notices if notice and notice.applied != NOT_OFFERED), 0)


def find_confirmed_leader(notices: Sequence[Notice | None], not_before: float) -> int | None:
    """Return the position in `notices` (the members' published Raft states) of a `readable` leader whose term and
    membership a majority shares, or None.

    Each notice must come from a different member. Notices older than `not_before` are ignored, so that a hung process
    makes reads fail just as it makes writes fail. A member that only waits for its drive keeps renewing its notice.
    """
    position, at = _find_leader_and_confirmation_time(*notices)
    return position if at >= not_before else None


@lru_cache(maxsize=8)
def _find_leader_and_confirmation_time(*notices: Notice | None) -> tuple[int | None, float]:
    """Return the position in `notices` of the leader that a majority confirms, and the time of the oldest published
    Raft state in that majority."""
    found: tuple[int | None, float] = None, -inf
    for position, leader in enumerate(notices):
        if leader and leader.readable and leader.membership != NO_VOTE:
            # The publication times of the members that have the leader's term and membership.
            times = [one.at for one in notices if one and one[:2] == leader[:2]]
            times.sort(reverse=True)
            if len(times) >= leader.majority and (at := min(leader.at, times[leader.majority - 1])) > found[1]:
                found = position, at
    return found


def confirmed_read_index(notices: Sequence[Notice | None], not_before: float) -> int | None:
    """Return a log index that covers everything committed before the members' published Raft states (`notices`) were
    read, or None if they confirm no leader."""
    position = find_confirmed_leader(notices, not_before)
    return None if position is None or (leader := notices[position]) is None else leader.commit


def has_member_applied_index(notice: Notice | None, index: int) -> bool:
    """Return whether the member that published `notice` has applied the read index `index`, so that its database may be
    read."""
    return notice is not None and notice.applied >= index


def find_leader_with_all_writes_to_key(notices: Sequence[Notice | None], key: str, not_before: float) -> int | None:
    """Return the leader's position in `notices` (the members' published Raft states) if a majority confirms it and its
    database has all committed writes to `key`, or else None."""
    position = find_confirmed_leader(notices, not_before)
    if position is None or (leader := notices[position]) is None or _may_lack_write_to_key(leader, key):
        return None
    return position


def is_leader_answer_current(notices: Sequence[Notice | None], key: str, not_before: float) -> bool:
    """Return whether the first of the published Raft states (`notices`) is from a leader that a majority confirms, and
    whether that leader's answer reflects all committed writes to `key`."""
    return find_leader_with_all_writes_to_key(notices, key, not_before) == 0


def find_readable_local_member(notices: Sequence[Notice | None], local: int, key: str, not_before: float) -> int | None:
    """Return the position in `notices` (the members' published Raft states) of a member on this host whose database has
    all committed writes to `key`, or None.

    The first `local` notices are from this host. The others were requested afterwards.
    """
    position = find_leader_with_all_writes_to_key(notices, key, not_before)
    if position is None or (leader := notices[position]) is None or leader.applied == NOT_OFFERED:
        return None
    if position < local:
        return position
    return next((at for at, one in enumerate(notices[:local]) if one and one.applied >= leader.applied), None)
