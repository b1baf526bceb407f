"""Quotas: the row, the command that sets one, and the queries.

A quota limits a bucket, or all buckets of one account together. It counts the bytes of all versions and of the parts of
uploads in progress, and the number of versions. An ended version counts while the past keeps it. Delete markers
count as nothing. A command that would exceed a quota is refused with QuotaExceeded. A command that adds nothing always
passes, even if the usage is above a lowered quota.
"""

from typing import Literal

import msgspec

from metaraft.protocol.command_and_query import Command, Done, Query
from metaraft.protocol.model import Usage

type QuotaKind = Literal["bucket", "user"]

UNLIMITED = 0

OWNERS_QUOTA = "the quota of the bucket's owner"
"""How the message of QuotaExceeded begins if it has the figures of an account."""


class Quota(msgspec.Struct, frozen=True, array_like=True):
    """The limits of the bucket or user `name`, of which one may be UNLIMITED, and what counts against them."""

    kind: QuotaKind
    name: str
    limit: Usage
    used: Usage

    @property
    def share(self) -> float:
        """The used share of the limit that is closer to being reached."""
        pairs = ((self.used.bytes, self.limit.bytes), (self.used.objects, self.limit.objects))
        return max(used / limit for used, limit in pairs if limit)


class SetQuota(Command[Done], frozen=True, tag="set_quota"):
    """Change the limits that are not None. With both UNLIMITED the quota is removed.

    Refused: NoSuchBucket, NoSuchUser, InvalidArgument (a negative limit, a user without an account of its own, or too
    many parts to count).
    """

    kind: QuotaKind
    name: str
    bytes_max: int | None = None
    objects_max: int | None = None

    level_min, heavy, grows = 3, True, False


class QuotasFound(msgspec.Struct, frozen=True, tag="quotas_found"):
    """`cursor` is where a listing continues, None at its end. For `GetQuotas`, `upload_bytes` has for each quota the
    part of its used bytes that is in unfinished uploads."""

    quotas: tuple[Quota, ...]
    cursor: bytes | None = None
    upload_bytes: tuple[int, ...] = ()


class GetQuotas(Query[QuotasFound], frozen=True, tag="get_quotas"):
    """The quotas that apply to a bucket: its own, and then its owner's. Refused: NoSuchBucket."""

    bucket: str


class ListQuotas(Query[QuotasFound], frozen=True, tag="list_quotas"):
    """One page of all quotas."""

    cursor: bytes = b""


class CheckRoom(Query[QuotasFound], frozen=True, tag="check_room"):
    """Whether the quotas of a bucket have room for `size` bytes under `key`: as a version, or as the `part` that is
    named by its upload's id and its number. The result has no quotas.

    With `may_repeat`, a current version of that size may stem from an earlier attempt of the same request, which then
    needs no room. Refused: NoSuchBucket, QuotaExceeded.
    """

    bucket: str
    key: str
    size: int
    part: tuple[bytes, int] | None = None
    may_repeat: bool = False


type QuotaQuery = GetQuotas | ListQuotas | CheckRoom
