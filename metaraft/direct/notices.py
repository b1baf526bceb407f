"""Notices: the state that a member publishes in shared memory, so that reads on its host need no ReadIndex messages.

A member updates its notice in each step, before it sends any message. So while the member's process runs, the notice
has the highest term in which the member has sent a message.

Suppose that, after a read has arrived, the leader of a term and a majority of its membership show that term and that
membership. Then no later leader had been elected when the read arrived. So every committed write is from an earlier
term, or was proposed by this leader. The leader's notice has the keys of the writes that its database still lacks, as a
set of hashes. It also has the commit index, and any database that has applied this index can answer any query. None of
this depends on a clock.

A member also sends its notice on request, to a reader on another host that names the applied index of a database there.
The leader's notice then has the keys of the writes that this database lacks. A reader without a database sends its
queries to the leader instead, which answers them from its own database, directly after it has made its notice.
"""

import struct
import zlib
from collections.abc import Sequence
from functools import lru_cache
from math import inf
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from metaraft.protocol.iam.changes import Subjects

if TYPE_CHECKING:
    from metaraft.raft.core import CoreStatus  # the API process does not load the Raft library

NO_VOTE = -1
"""The value of `Notice.membership` if the member is not a voter, or if its membership is not committed."""

NOT_OFFERED = -1
"""The value of `Notice.applied` if the member's database must not be read."""

QUERIES_MAX = 128
"""Queries in one FIND (some milliseconds of work)."""

_KEY_BYTES = 1024  # a busy follower lacks some hundred writes

ALL_KEYS = (1 << 8 * _KEY_BYTES) - 1

_NOTICE = struct.Struct(f"<Qq?d{_KEY_BYTES}sBqq?")
_CHECKSUM = struct.Struct("<I")
_RESIDUE = 0x2144DF1C  # the CRC32 of any bytes that end with their own

NOTICE_BYTES = _NOTICE.size + _CHECKSUM.size


class Notice(NamedTuple):
    """The state of one member.

    `membership` is the log index of the membership in force, or `NO_VOTE`. `readable` is True if the member leads and
    the database has all entries of earlier terms. `at` is the time of the notice by `time.monotonic`. `lacking` has the
    keys whose writes the database may lack, encoded by `encode_keys`. `majority` is that of the membership. `applied`
    is the applied index of the database, or `NOT_OFFERED`. `is_large`: see `metaraft.rows.cold_pages`.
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


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """Response to DIRECT; the notice and the lock table follow. `file` is device and inode of the database."""

    pid: int
    schema: int
    level: int
    directory: str
    file: tuple[int, int]


type Answer = tuple[bytes, int, Subjects]
"""An encoded result, the access revision, and what has changed after the access revision of the query."""


class Answers(msgspec.Struct, frozen=True, array_like=True):
    """Response to FIND: the member's notice, and the answers to as many of the first queries as it had time for."""

    notice: bytes
    answers: Sequence[Answer]


class NoticeWriter:
    """Makes the notices of the incarnation in a slot. No I/O."""

    def __init__(self, slot: int, incarnation: str) -> None:
        self._slot = slot
        self._incarnation = incarnation
        self._membership: object = None
        self._majority = 0  # of that membership; a notice is made in each step
        self._votes = False
        self._keys, self._lacking = 0, encode_keys(0)
        self._led_term = 0
        self._inherited = 0  # covers the entries of all terms before that one

    def encode(
        self,
        status: "CoreStatus",
        applied: int,
        unapplied_keys: int,
        now: float,
        *,
        offered: bool,
        is_large: bool = False,
    ) -> bytes:
        """The notice for this state, about a database that has applied this index and may lack these keys."""
        membership = status.membership
        if membership is not self._membership:
            self._membership, self._majority = membership, membership.majority
            self._votes = membership.votes(self._slot, self._incarnation)
        if unapplied_keys is not self._keys:
            self._keys, self._lacking = unapplied_keys, encode_keys(unapplied_keys)
        votes = self._votes and membership.index <= status.commit
        if status.may_read and status.term != self._led_term:
            self._led_term, self._inherited = status.term, status.commit
        readable = status.may_read and applied >= self._inherited
        index = membership.index if votes else NO_VOTE
        lacking, applied = self._lacking, applied if offered else NOT_OFFERED
        notice = status.term, index, readable, now, lacking, self._majority, applied, status.commit, is_large
        return encode_notice(notice)


def key_bit(key: str) -> int:
    """The set of hashes that contains only this object key. Join sets with `|`."""
    return 1 << _position(key)


def encode_keys(keys: int) -> bytes:
    return keys.to_bytes(_KEY_BYTES, "little")


def _may_lack(notice: Notice, key: str) -> bool:
    """Whether a write to this key, of any bucket, may be committed and not be in the database."""
    byte, bit = divmod(_position(key), 8)
    return bool(notice.lacking[byte] >> bit & 1)


def _position(key: str) -> int:
    return zlib.crc32(key.encode()) % (8 * _KEY_BYTES)


def encode_notice(notice: tuple[object, ...]) -> bytes:
    """Encode a `Notice`, or its fields."""
    packed = _NOTICE.pack(*notice)
    return packed + _CHECKSUM.pack(zlib.crc32(packed))


@lru_cache(maxsize=8)  # many reads see the same notices
def decode_notice(data: bytes) -> Notice | None:
    """The notice, or None if the member was writing the notice while it was copied, or runs another program."""
    return Notice(*_NOTICE.unpack_from(data)) if len(data) == NOTICE_BYTES and zlib.crc32(data) == _RESIDUE else None


@lru_cache(maxsize=8)
def offered_majority(*notices: Notice | None) -> int:
    """The majority in the first notice whose database may be read; 0 if there is none."""
    return next((notice.majority for notice in notices if notice and notice.applied != NOT_OFFERED), 0)


def leader_of_majority(notices: Sequence[Notice | None], not_before: float) -> int | None:
    """The position in `notices` of a leader whose notice is `readable`, and whose term and membership a majority has.

    Each notice must come from a different slot. Notices older than `not_before` do not count, so that a member that
    hangs fails reads just as it fails writes.
    """
    position, at = _leader_and_age(*notices)
    return position if at >= not_before else None


@lru_cache(maxsize=8)
def _leader_and_age(*notices: Notice | None) -> tuple[int | None, float]:
    """The position of such a leader, and the time of the oldest notice that it needs."""
    found: tuple[int | None, float] = None, -inf
    for position, leader in enumerate(notices):
        if leader and leader.readable and leader.membership != NO_VOTE:
            times = [one.at for one in notices if one and one[:2] == leader[:2]]  # equal term and membership
            times.sort(reverse=True)
            if len(times) >= leader.majority and (at := min(leader.at, times[leader.majority - 1])) > found[1]:
                found = position, at
    return found


def read_index(notices: Sequence[Notice | None], not_before: float) -> int | None:
    """An index that covers all that was committed before the first notice was read; None if no leader is confirmed."""
    position = leader_of_majority(notices, not_before)
    return None if position is None or (leader := notices[position]) is None else leader.commit


def has_applied(notice: Notice | None, index: int) -> bool:
    """Whether the database of this notice may be read for a query with this `read_index`."""
    return notice is not None and notice.applied >= index


def confirmed_leader(notices: Sequence[Notice | None], key: str, not_before: float) -> int | None:
    """As `leader_of_majority`, if the database of the leader's notice has all committed writes to `key`."""
    position = leader_of_majority(notices, not_before)
    if position is None or (leader := notices[position]) is None or _may_lack(leader, key):
        return None
    return position


def answers_hold(notices: Sequence[Notice | None], key: str, not_before: float) -> bool:
    """Whether the member of the first notice has answered a query for `key` with all committed writes to it."""
    return confirmed_leader(notices, key, not_before) == 0


def readable_member(notices: Sequence[Notice | None], local: int, key: str, not_before: float) -> int | None:
    """The position of a member on this host whose database has all committed writes to `key`, or None.

    The first `local` notices are those of this host. The others were requested afterwards.
    """
    position = confirmed_leader(notices, key, not_before)
    if position is None or (leader := notices[position]) is None or leader.applied == NOT_OFFERED:
        return None
    if position < local:
        return position
    return next((at for at, one in enumerate(notices[:local]) if one and one.applied >= leader.applied), None)
