"""`bucket set --existing` and `--plan`, and the progress of rewrites in `bucket show`, the status and the metrics."""

import json

import trio

from api.core.operations import rewrites
from cluster.limits import MIB
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.commands.rewrites import RecordRewriteError
from metaraft.query import rewrites as queries
from tests.api.core.kms.keyed_cluster import Keyed
from tests.api.whole_cluster import CLUSTER_KEY, refused, running_cluster
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes
from tests.steady import skip_idle_time


async def test_existing_objects_are_encrypted_by_one_command_and_their_progress_is_shown():
    async with running_cluster(stewards=1) as cluster:
        keyed, data = Keyed(cluster), random_bytes(MIB)
        await cluster.put("/objects/large", data)
        await cluster.put("/objects/small", b"text")
        before = await keyed.version("large")
        assert "--existing needs --encrypt" in (await keyed.trilith("bucket", "set", "default", "--existing")).stderr
        refused(await cluster.call("PUT", "/buckets/default/encryption/existing"), 409, "InvalidBucketState")

        ended = await keyed.trilith("bucket", "set", "default", "--encrypt", "--existing")
        assert ended.exit_code == 0, ended.output
        assert "such as the MD5, stay readable" in ended.stderr
        for command in (
            ConvertChunks(1000),
            RecordRewriteError("default", "large", before.revision, "NoGoodCopy", "a chunk is lost"),
            RecordRewriteError("default", "", 0, "NoClusterKey", "no\nkey"),
        ):
            await cluster.apps.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)
        assert (await keyed.trilith("bucket", "show", "default")).stdout.splitlines()[2:5] == [
            "  rewriting: 2 versions left, 1.0 MiB; 0 done, 0 B",
            "    waiting: no\\nkey",
            "    1 failed, such as large: a chunk is lost",
        ]
        note = "rewriting the bucket default: 0 % done, 2 versions left; it is blocked: 'no\\nkey'; 1 failed, such as "
        assert f"{note}'large: a chunk is lost'" == (await keyed.done("GET", "/status"))["findings"][0]["text"]
        metrics = (await keyed.operator("GET", "/metrics")).body.decode()
        assert "trilith_rewrite_left_versions 2" in metrics
        assert "trilith_rewrite_failed_versions 1" in metrics

        file = cluster.config.path(cluster.config.identity.cluster_key)
        file.touch(0o600)
        file.write_text(CLUSTER_KEY.hex())
        skip_idle_time()
        await cluster.start("steward-1")
        await until(lambda: cluster.get("/buckets/default"), lambda answer: not answer.json["converting"])
        for key, content in (("large", data), ("small", b"text")):
            answer = await keyed.root("GET", f"/default/{key}")
            assert (answer.body, answer.headers["x-amz-server-side-encryption"]) == (content, "AES256")
        assert (await keyed.version("large")).etag == before.etag
        assert (await keyed.done("GET", "/status"))["rewrites"] == []


async def test_only_somebody_who_may_use_the_key_has_existing_objects_encrypted_with_it():
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await keyed.add("payroll")
        made = await keyed.done("POST", "/users", {"name": "ann"})
        ann = {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}
        await cluster.call("PUT", "/buckets/anns", key=ann)
        await cluster.put("/buckets/anns/encryption", b'{"mode": "SSE-KMS", "key": "payroll"}')
        refused(await cluster.call("PUT", "/buckets/anns/encryption/existing", key=ann), 403, "AccessDenied")
        assert (await cluster.call("PUT", "/buckets/anns/encryption/existing")).status == 202


async def test_a_plan_that_grows_a_bucket_counts_the_growth_in_the_space_that_it_needs():
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await keyed.trilith("mb", "box", "--copies", "2")
        await cluster.put("/buckets/box/objects/large", random_bytes(2 * MIB))
        ended = await keyed.trilith("bucket", "set", "box", "--copies", "3", "--encrypt", "--existing", "--plan")
        assert ended.stdout.splitlines()[3:5] == [
            "  space     4.0 MiB now, 6.0 MiB afterwards",
            "            up to 6.0 MiB more than now, until the old files are collected",
        ]


async def test_a_plan_shows_space_time_and_protection_and_changes_nothing():
    async with running_cluster() as cluster:
        keyed = Keyed(cluster)
        await cluster.put("/objects/large", random_bytes(2 * MIB))
        before = (await cluster.get("/buckets/default")).json
        ended = await keyed.trilith("bucket", "set", "default", "--copies", "2", "--encrypt", "--existing", "--plan")
        assert ended.stdout.splitlines() == [
            "default: nothing was changed",
            "  scheme    copies 2",
            "  rewrites  1 version, 2.0 MiB",
            "  space     6.0 MiB now, 4.0 MiB afterwards",
            "            up to 4.0 MiB more than now, until the old files are collected",
            "  time      at least 1 second: 4.0 MiB to write at 64.0 MiB/s (limits.repair_bytes_per_s)",
            "  survives  the loss of any one disk, or of any one zone",
        ]
        plan = json.loads((await keyed.trilith("bucket", "set", "default", "--copies", "1", "--plan", "--json")).stdout)
        assert (plan["versions"], plan["written_bytes"], plan["survives_disks"]) == (0, 0, 0)
        plan = (await cluster.get("/buckets/default/copies/plan?coded=auto")).json
        assert (plan["scheme"], plan["versions"], plan["planned_bytes"]) == ("coded 2+1", 1, 3 * MIB)
        assert (
            "  scheme    coded 2+1"
            in (await keyed.trilith("bucket", "set", "default", "--coded", "2+1", "--plan")).stdout
        )
        assert (await cluster.get("/buckets/default")).json == before
        assert "--plan needs" in (await keyed.trilith("bucket", "set", "default", "--plan")).stderr
        for query in ("copies=x", "copies=99", "coded=4%2B2", "encrypt=perhaps"):
            refused(await cluster.get(f"/buckets/default/copies/plan?{query}"), 400, "InvalidArgument")


async def test_the_plan_of_a_large_bucket_is_estimated_from_its_first_versions(monkeypatch):
    monkeypatch.setattr(rewrites, "SURVEY_S", 0.0)
    monkeypatch.setattr(queries, "ESTIMATE_ROWS_MAX", 2)
    async with running_cluster() as cluster:
        for number in range(6):
            await cluster.put(f"/objects/{number}", b"text")
        plan = (await cluster.get("/buckets/default/copies/plan?encrypt=true")).json
        assert (plan["exact"], plan["versions"], plan["bytes"]) == (False, 6, 24)
