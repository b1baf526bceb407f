"""Buckets and listings on a whole cluster: changes are visible to the next request, also during faults."""

import pytest

from api.core.access.principal import ANONYMOUS, Principal
from tests.api.protocols.s3.dialect_client import Dialect
from tests.api.protocols.s3.filled_buckets import keys, prefixes, truncated
from tests.api.whole_cluster import ACCESS, WholeCluster, running_cluster

ROOT = Principal(ACCESS, "root", "root")


def dialect(cluster: WholeCluster) -> Dialect:
    on = cluster.apps.operations
    return Dialect(cluster.apps.meta, on.buckets, on.listing)


async def test_cors_rules_apply_from_the_next_request_on() -> None:
    rules = (
        "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>https://a.example</AllowedOrigin>"
        "</CORSRule></CORSConfiguration>"
    )
    preflight = {"origin": "https://a.example", "access_control_request_method": "GET"}
    async with running_cluster() as cluster:
        s3 = dialect(cluster)
        assert (await s3.call("OPTIONS", "/default/key", by=ANONYMOUS, **preflight)).status == 403
        assert (await s3.call("PUT", "/default?cors", rules, by=ROOT)).status == 200
        assert (await s3.call("OPTIONS", "/default/key", by=ANONYMOUS, **preflight)).status == 200
        assert (await s3.call("DELETE", "/default?cors", by=ROOT)).status == 204
        assert (await s3.call("OPTIONS", "/default/key", by=ANONYMOUS, **preflight)).status == 403


@pytest.mark.exhaustive
async def test_listings_continue_while_any_member_is_down() -> None:
    async with running_cluster(members=3) as cluster:
        s3 = dialect(cluster)
        for key in ("a", "b/1", "b/2", "c"):
            await cluster.put(f"/objects/{key}", key.encode())
        first = await s3.call("GET", "/default?list-type=2&delimiter=/&max-keys=2", by=ROOT)
        assert (keys(first), prefixes(first), truncated(first)) == (["a"], ["b/"], True)
        token = first.tree.value("NextContinuationToken")
        for member in ("meta-1", "meta-2", "meta-3"):
            await cluster.stop(member)
            second = await s3.call("GET", f"/default?list-type=2&delimiter=/&continuation-token={token}", by=ROOT)
            assert (keys(second), prefixes(second), truncated(second)) == (["c"], [], False)
            await cluster.start(member)
