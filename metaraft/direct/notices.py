"""Notices: what a member shows the processes of its host in shared memory, in place of the messages of ReadIndex.

A member renews its notice in each step, before it sends a message. So while its process lives, the notice has the
highest term in which it has sent one. If the leader of a term and a majority show that term after a read has arrived,
no later leader had been elected by then: all committed writes are of earlier terms, or were proposed by this leader. It
shows the keys of those that its database lacks, as a set of hashes. No clock is needed for any of that.
"""

import struct
import zlib
from collections.abc import Buffer, Sequence
from typing import NamedTuple

import msgspec

NO_VOTE = -1
"""In place of a membership: the member is no voter, or its membership is not committed."""

_KEY_BYTES = 128  # a transaction has some dozen writes

ALL_KEYS = (1 << 8 * _KEY_BYTES) - 1

_NOTICE = struct.Struct(f"<Qq?d{_KEY_BYTES}s")
_CHECKSUM = struct.Struct("<I")
_RESIDUE = 0x2144DF1C  # the CRC32 of any bytes that end with their own

NOTICE_BYTES = _NOTICE.size + _CHECKSUM.size


class Notice(NamedTuple):
    """`membership`: the index of the one in force, or `NO_VOTE`. `readable`: the member leads, and its database has all
    entries of earlier terms. `at`: by `time.monotonic`. `lacking`: the keys that it may lack, by `encode_keys`."""

    term: int
    membership: int
    readable: bool
    at: float
    lacking: bytes


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """Response to DIRECT; the shared memory with the notice follows. `file` is device and inode of the database."""

    pid: int
    schema: int
    level: int
    directory: str
    file: tuple[int, int]


def key_bit(key: str) -> int:
    """An object's key as a set of hashes; sets are joined by `|`."""
    return 1 << _position(key)


def encode_keys(keys: int) -> bytes:
    return keys.to_bytes(_KEY_BYTES, "little")


def _may_lack(notice: Notice, key: str) -> bool:
    """Whether a write to this key, of any bucket, may be committed and not be in the database."""
    byte, bit = divmod(_position(key), 8)
    return bool(notice.lacking[byte] >> bit & 1)


def _position(key: str) -> int:
    return zlib.crc32(key.encode()) % (8 * _KEY_BYTES)


def encode_notice(notice: Notice) -> bytes:
    packed = _NOTICE.pack(*notice)
    return packed + _CHECKSUM.pack(zlib.crc32(packed))


def decode_notice(data: Buffer) -> Notice | None:
    """None if it was copied while it was written."""
    return Notice(*_NOTICE.unpack_from(data)) if zlib.crc32(data) == _RESIDUE else None


def confirmed_leader(notices: Sequence[Notice | None], key: str, majority: int, not_before: float) -> int | None:
    """The position of the member whose database has all committed writes to a key, if the notices of different slots
    show one. Those from before `not_before` do not count: a member that hangs should fail reads, like writes."""
    voters = {
        position: notice
        for position, notice in enumerate(notices)
        if notice is not None and notice.membership != NO_VOTE and notice.at >= not_before
    }
    views = [(notice.term, notice.membership) for notice in voters.values()]
    for position, notice in voters.items():
        if notice.readable and views.count((notice.term, notice.membership)) >= majority:
            return None if _may_lack(notice, key) else position
    return None
