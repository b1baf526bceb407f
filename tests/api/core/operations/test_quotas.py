"""Quotas in a whole cluster: who sets them, when a write is refused, and where the usage shows."""

import json

import pytest
import trio

from api.client.s3 import S3Client
from api.core.operations.object_reads import ObjectReads
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from tests.api.cli.served import commands
from tests.api.served_cluster import served
from tests.api.users import ANN, BOB, cluster_of_ann_and_bob, operator
from tests.api.whole_cluster import refused, running_cluster
from tests.seeded import random_bytes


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
    async with cluster_of_ann_and_bob() as cluster:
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
        [finding] = status["findings"]
        assert finding["text"] == "the quota of user ann is 95 % full"
        assert " user set ann --quota LIMIT " in finding["command"]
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


async def test_other_accounts_learn_nothing_of_the_owners_usage():
    async with cluster_of_ann_and_bob() as cluster:
        await cluster.call("PUT", "/buckets/anns", key=ANN)
        statement = {"Effect": "Allow", "Principal": {"CanonicalUser": "bob-id"}, "Action": "s3:*"}
        statement["Resource"] = ["arn:aws:s3:::anns", "arn:aws:s3:::anns/*"]
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
        assert (await cluster.call("PUT", "/buckets/anns/policy", policy, key=ANN)).status < 300
        await operator(cluster, "PUT", "/users/ann/quota", {"bytes_max": 77})
        for key, sees in ((ANN, True), (BOB, False)):
            assert bool((await cluster.call("GET", "/buckets/anns/quota", key=key)).json["quotas"]) == sees
            for body in (b"x" * 100, [b"x" * 50, b"x" * 50]):  # refused before the body, and at the commit
                answer = await cluster.call("PUT", "/buckets/anns/objects/a", body, key=key)
                refused(answer, 403, "QuotaExceeded")
                assert ("77" in answer.json["message"]) == sees


async def test_a_part_that_cannot_fit_is_not_read_from_its_source(monkeypatch):
    async with running_cluster() as cluster, served(cluster) as access:
        await cluster.put("/objects/a", random_bytes(300_000))
        await cluster.put("/buckets/default/quota", b'{"bytes_max": 400000}')
        upload = (await cluster.call("POST", "/buckets/default/uploads?key=b")).json["upload_id"]
        monkeypatch.delattr(ObjectReads, "compute_range_digests")
        query, headers = {"uploadId": upload, "partNumber": "1"}, {"x-amz-copy-source": "default/a"}
        with S3Client(access) as client, pytest.raises(Refused, match="the request adds 300000"):
            await trio.to_thread.run_sync(lambda: client.call("PUT", "/default/b", query=query, headers=headers))


async def test_the_command_does_not_take_a_full_quota_for_a_wrong_key(tmp_path):
    (tmp_path / "a").write_bytes(b"x" * 11)
    async with commands() as (trilith, _):
        await trilith("bucket", "set", "default", "--quota", "10")
        done = await trilith("put", str(tmp_path / "a"), "default/a", code=CommandExit.REFUSED)
        assert "QuotaExceeded: the quota of the bucket 'default' is 10 bytes" in done.stderr


async def test_a_user_without_permissions_learns_that_only_root_sets_quotas():
    async with cluster_of_ann_and_bob() as cluster:
        for bucket in ("default", "missing"):
            answer = await cluster.call("PUT", f"/buckets/{bucket}/quota", b'{"bytes_max": 1}', key=BOB)
            assert (
                answer.status,
                b"only the root key and administrators with trilith:ManageQuotas may" in answer.body,
            ) == (403, True)


async def test_the_quota_of_an_owner_shows_its_unfinished_uploads():
    async with cluster_of_ann_and_bob() as cluster:
        await operator(cluster, "PUT", "/users/ann/quota", {"bytes_max": 100})
        for bucket in ("one", "two"):
            await cluster.call("PUT", f"/buckets/{bucket}", key=ANN)
            await cluster.call("PUT", f"/buckets/{bucket}/objects/a", b"x" * 10, key=ANN)
        upload = (await cluster.call("POST", "/buckets/two/uploads?key=b", key=ANN)).json["upload_id"]
        await cluster.call("PUT", f"/buckets/two/uploads/{upload}/parts/1?key=b", b"x" * 7, key=ANN)
        (quota,) = (await cluster.call("GET", "/buckets/one/quota", key=ANN)).json["quotas"]
        assert (quota["bytes"], quota["upload_bytes"]) == (27, 7)
