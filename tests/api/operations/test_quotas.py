"""Quotas in a whole cluster: who sets them, when a write is refused, and where the usage shows."""

import json

from tests.api.cli.served import commands
from tests.api.operations.test_users import ANN, add_ann_and_bob, operator
from tests.api.whole_cluster import refused, running_cluster


async def test_a_write_that_cannot_fit_is_refused_before_its_body_is_read():
    async with running_cluster() as cluster:
        await cluster.put("/objects/a", b"x" * 60)
        await cluster.put("/buckets/default/quota", b'{"bytes_max": 100}')
        upload = (await cluster.call("POST", "/buckets/default/uploads?key=b")).json["upload_id"]
        for path in ("/objects/b", f"/buckets/default/uploads/{upload}/parts/1?key=b"):
            # A request whose body is read ends as IncompleteBody, because these have none.
            refused(await cluster.call("PUT", path, [b""], {"content-length": "41"}), 403, "QuotaExceeded")
            refused(await cluster.call("PUT", path, [b"x" * 40, b"x"]), 403, "QuotaExceeded")  # of unknown size
        await cluster.put("/objects/a", b"y" * 100)
        assert (await cluster.call("DELETE", "/objects/a")).status == 204


async def test_the_retry_of_the_write_that_filled_the_quota_gets_its_result():
    async with running_cluster() as cluster:
        await cluster.put("/buckets/default/versioning", b'{"versioning": "enabled"}')
        await cluster.put("/buckets/default/quota", b'{"objects_max": 1}')
        first, again = [await cluster.put("/objects/a", b"x", idempotency_key="k") for _ in range(2)]
        assert again.json == first.json
        refused(await cluster.call("PUT", "/objects/a", b"x", {"idempotency-key": "other"}), 403, "QuotaExceeded")


async def test_only_root_sets_quotas_and_status_and_metrics_show_them():
    async with running_cluster() as cluster:
        await add_ann_and_bob(cluster)
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        await cluster.call("PUT", "/buckets/anns/objects/a", b"x" * 95, key=ANN)
        quota = {"kind": "user", "name": "ann", "bytes": 95, "bytes_max": 100, "objects": 1, "objects_max": None}
        assert (await operator(cluster, "PUT", "/users/ann/quota", {"bytes_max": 100})).json == {"quotas": [quota]}
        refused(await cluster.call("PUT", "/buckets/anns/objects/b", b"x" * 6, key=ANN), 403, "QuotaExceeded")
        assert (await cluster.call("GET", "/buckets/anns/quota", key=ANN)).json == {"quotas": [quota]}
        refused(await cluster.call("PUT", "/buckets/anns/quota", b'{"bytes_max": 1}', key=ANN), 403, "AccessDenied")
        assert (await operator(cluster, "PUT", "/users/ann/quota", {"bytes_max": None}, key=ANN)).status == 403
        for wrong in (0, -1, 2**63, "1GiB"):
            refused(await operator(cluster, "PUT", "/users/ann/quota", {"bytes_max": wrong}), 400, "MalformedJSON")
        assert (await operator(cluster, "GET", "/users?details=true")).json["users"][0]["quota"] == quota
        status = (await operator(cluster, "GET", "/status")).json
        assert status["notes"] == ["the quota of user ann is 95 % full"]
        metrics = (await operator(cluster, "GET", "/metrics")).body
        assert b'trilith_quota_used_bytes{kind="user",name="ann"} 95.0' in metrics


async def test_the_command_changes_one_limit_and_keeps_the_other():
    async with commands() as (trilith, _):
        await trilith("bucket", "set", "default", "--quota", "500GiB", "--quota-objects", "1000000")
        shown = (await trilith("bucket", "show", "default")).stdout
        assert "  quota: 0 B of 500.0 GiB (0 %), 0 of 1,000,000 objects (0 %)\n" in shown
        [quota] = json.loads((await trilith("bucket", "set", "default", "--quota", "none", "--json")).stdout)["quotas"]
        assert (quota["bytes_max"], quota["objects_max"]) == (None, 1_000_000)
        assert (await trilith("bucket", "set", "default", "--quota-objects", "none")).stdout == "default\n  no quota\n"
        assert "`none` removes it" in (await trilith("bucket", "set", "default", "--quota", "0", code=2)).stderr
