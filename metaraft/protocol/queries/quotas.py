"""Queries on quotas."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.quotas import Quota


class QuotasFound(msgspec.Struct, frozen=True, tag="quotas_found"):
    """A list of quotas. `cursor` is where the next page starts, or None on the last page. For `GetQuotas`,
    `upload_bytes` has for each quota the number of its used bytes that belong to unfinished uploads."""

    quotas: tuple[Quota, ...]
    cursor: bytes | None = None
    upload_bytes: tuple[int, ...] = ()


class GetQuotas(Query[QuotasFound], frozen=True, tag="get_quotas"):
    """Read the quotas that apply to a bucket: its own quota, followed by its owner's. Refused: NoSuchBucket."""

    bucket: str


class ListQuotas(Query[QuotasFound], frozen=True, tag="list_quotas"):
    """List one page of all quotas."""

    cursor: bytes = b""


class CheckQuota(Query[QuotasFound], frozen=True, tag="check_room"):
    """Check that the quotas of a bucket allow a write of `size` bytes under `key`. The write is a new version, or the
    `part` given by upload id and part number. The result lists no quotas.

    With `may_repeat`, a current version of the same size may come from an earlier attempt of the same request, so the
    write needs no additional quota. Refused: NoSuchBucket, QuotaExceeded.
    """

    bucket: str
    key: str
    size: int
    part: tuple[bytes, int] | None = None
    may_repeat: bool = False


type QuotaQuery = GetQuotas | ListQuotas | CheckQuota
