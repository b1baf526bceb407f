"""Sets and reads quotas, and refuses early a write that is certain to exceed a quota. For all other writes, the commit
decides."""

from api.core.access.call import Call
from api.core.operations.buckets import Buckets
from api.core.operations.commits import commit, read
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.quotas import SetQuota, SetRateLimits
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetEntity
from metaraft.protocol.iam.rates import Rates
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.quotas import CheckQuota, GetQuotas, ListQuotas, QuotasFound
from metaraft.protocol.quotas import Quota


class Quotas:
    """Operations on quotas and rate limits."""

    def __init__(self, meta: Metadata, buckets: Buckets) -> None:
        self._meta = meta
        self._buckets = buckets

    async def set(self, change: SetQuota | SetRateLimits, call: Call) -> None:
        """Set a quota or rate limits. Raises Refused (AccessDenied), and the errors of the command."""
        require_quota_administrator(call)
        await commit(self._meta, change, call, call.idempotency_key("SetQuota", "", change.name, change))
        self._buckets.clear_bucket_cache()

    async def quotas_for_bucket(self, bucket: Bucket, call: Call) -> dict[Quota, int]:
        """Return the quotas that apply to a bucket, each with the bytes of unfinished uploads that count against it.

        Callers from other accounts do not see the quota of the bucket's owner.
        """
        found = await read(self._meta, GetQuotas(bucket.name), call) if bucket.limited else QuotasFound(())
        pairs = zip(found.quotas, found.upload_bytes, strict=True)
        return {quota: size for quota, size in pairs if quota.kind == "bucket" or bucket.name not in call.guest_in}

    async def rate_limits_of_user(self, name: str, call: Call) -> Rates | None:
        """Return the rate limits of a user. Raises Refused (NoSuchUser)."""
        with suppress_refused("NoSuchEntity"):
            if user := (await read(self._meta, GetEntity(Entity("user", "", name)), call)).user:
                return user.rates
        raise Refused("NoSuchUser", f"there is no user {name[:80]!r}")

    async def list(self, deadline: float) -> list[Quota]:
        """Return all quotas of the cluster. Raises Unavailable if the metadata cannot be read."""
        return await all_quotas(MetaCalls(self._meta, until=deadline))


def require_quota_administrator(call: Call) -> None:
    """Check that the caller may change quotas. Raises Refused (AccessDenied) otherwise."""
    if not call.is_operator:
        raise Refused(
            "AccessDenied",
            "only the root key and administrators with trilith:ManageQuotas may change a quota or a rate limit",
        )


async def check_quota(
    meta: Metadata, bucket: Bucket, key: str, size: int | None, call: Call, part: tuple[bytes, int] | None = None
) -> None:
    """Check that a body of this size currently fits into the quotas. Raises Refused (QuotaExceeded) otherwise.

    For a part of a multipart upload, `part` is the upload id and the part number.
    """
    if bucket.limited:
        await read(meta, CheckQuota(bucket.name, key, size or 0, part, call.idempotency is not None), call)


async def all_quotas(meta: MetaCalls) -> list[Quota]:
    """Return all quotas of the cluster. Raises Unavailable if the metadata cannot be read."""
    return [quota for page in await meta.all_pages(ListQuotas()) for quota in page.quotas]
