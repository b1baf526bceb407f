"""Queries on quotas."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.quotas import Quota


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
