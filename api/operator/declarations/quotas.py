"""The quota and the rate limits of a bucket or a user."""

from functools import partial
from typing import Any

from api.core.operations.quotas import all_quotas
from api.operator.declarations.kinds import FieldGroup, Fields
from api.operator.declarations.schema import BucketTable, UserTable
from api.operator.declarations.site import TargetCluster
from api.operator.declarations.units import format_exact_size, parse_limit
from metaraft.protocol.commands.quotas import SetQuota, SetRateLimits
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetEntity
from metaraft.protocol.iam.rates import Rates
from metaraft.protocol.model import Usage
from metaraft.protocol.queries.quotas import GetQuotas
from metaraft.protocol.quotas import QuotaKind


def quota_field_groups(kind: QuotaKind) -> list[FieldGroup[Any]]:
    """Return the field groups for the quota and the rate limits of a bucket or a user."""
    return [
        FieldGroup(partial(_read_quota, kind), partial(_write_quota, kind)),
        FieldGroup(partial(_read_rate_limits, kind), partial(_write_rate_limits, kind)),
    ]


async def _read_quota(kind: QuotaKind, site: TargetCluster, name: str) -> Fields:
    if kind == "bucket":
        quotas = list((await site.read(GetQuotas(name))).quotas)
    else:  # only a user with an account of its own can have a quota
        account = (await site.read(GetEntity(Entity("user", "", name)))).entity.account
        quotas = [] if account else await all_quotas(site.calls)
    limit = next((quota.limit for quota in quotas if (quota.kind, quota.name) == (kind, name)), Usage())
    return {"quota": format_exact_size(limit.bytes) or "none", "quota_objects": limit.objects or "none"}


async def _write_quota(kind: QuotaKind, site: TargetCluster, name: str, table: BucketTable | UserTable) -> None:
    await site.commit(SetQuota(kind, name, parse_limit(table.quota), parse_limit(table.quota_objects)))


async def _read_rate_limits(kind: QuotaKind, site: TargetCluster, name: str) -> Fields:
    row = (
        await site.get_bucket(name) if kind == "bucket" else (await site.read(GetEntity(Entity("user", "", name)))).user
    )
    assert row is not None
    rates = row.rates or Rates()
    return {
        "limit_requests": rates.requests_per_s or "none",
        "limit_bytes": format_exact_size(rates.bytes_per_s) or "none",
    }


async def _write_rate_limits(kind: QuotaKind, site: TargetCluster, name: str, table: BucketTable | UserTable) -> None:
    await site.commit(SetRateLimits(kind, name, parse_limit(table.limit_requests), parse_limit(table.limit_bytes)))
