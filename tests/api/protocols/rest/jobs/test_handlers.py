"""Restores, clones and renames by the REST API."""

import base64
import hashlib

import pytest
import trio

from cluster.limits import MIB
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.objects import GetObject
from tests.api.core.kms import keyed_cluster
from tests.api.protocols.rest.bucket_snapshots.snapshot_calls import now
from tests.api.protocols.rest.jobs.site import RENAME, RESTORE, B, counted, running_site
from tests.api.whole_cluster import refused
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes
from tests.steady import skipping_idle_time

SSE = "x-amz-server-side-encryption"


async def test_the_plan_of_a_restore_is_what_it_does_and_its_snapshot_undoes_it():
    async with running_site() as site:
        await site.put("changed", "deleted", "equal", "gone")
        await site.snapshot()
        good = await site.contents()
        await site.put("changed", "new", data=b"bad")
        await site.delete("deleted", "gone")
        bad = await site.contents()
        pages = [await site.done("POST", "/jobs/plan", RESTORE)]
        while cursor := pages[-1]["next_cursor"]:
            pages.append(await site.done("POST", f"/jobs/plan?cursor={cursor}", RESTORE))
        steps = [(step["key"], step["action"]) for page in pages for step in page["steps"]]
        assert steps == [("changed", "replace"), ("deleted", "create"), ("gone", "create"), ("new", "delete")]
        assert (len(pages), await site.contents()) == (2, bad)

        job = await site.run(RESTORE)
        assert (job["state"], job["source"], job["started_by"]) == ("done", "photos/ at good", "root")
        assert job["counts"] == {name: sum(page["counts"][name] for page in pages) for name in job["counts"]}
        assert counted(job) == {"created": 2, "replaced": 1, "deleted": 1, "unchanged": 1}
        assert await site.contents() == good
        await site.run({"kind": "restore", "to": job["undo"]})
        assert await site.contents() == bad
        assert counted(await site.run(RESTORE | {"keep_new": True}))["kept"] == 1
        assert await site.contents() == bad | good
        assert len((await site.done("GET", "/jobs"))["jobs"]) == 3


@pytest.mark.exhaustive
async def test_a_clone_of_a_time_shares_encrypted_coded_and_archived_objects_and_is_private():
    secret, large = bytes(range(32)), random_bytes(MIB)
    own = {"algorithm": "AES256", "key": base64.b64encode(secret).decode()}
    own["key-md5"] = base64.b64encode(hashlib.md5(secret).digest()).decode()
    own = {f"{SSE}-customer-{name}": value for name, value in own.items()}
    async with running_site(chunkds=3) as site:
        cluster = site.cluster
        archive = AddClass("GLACIER", Replicated(2), archive=True)
        await cluster.apps.meta.commit(archive, deadline=trio.current_time() + TIMEOUT_S)
        await site.done("PUT", "/copies", {"coded": "2+1"})
        await site.done("PUT", "/history", {"window_s": 3600})
        await site.done("PUT", "/access", {"access": "public-read"})
        for key, headers in (("coded", {}), ("s3", {SSE: "AES256"}), ("kms", {SSE: "aws:kms"}), ("own", own)):
            await cluster.put(f"{B}/objects/{key}", large, **headers)
        await cluster.put(f"{B}/objects/archived", large, **{"x-amz-storage-class": "GLACIER"})
        moment = await now(cluster)
        await site.delete("coded", "s3", "kms", "own", "archived")
        for name in ("chunk-1", "chunk-2", "chunk-3"):
            await cluster.stop(name)
        job = await site.run({"kind": "clone", "into": "copy", "at": moment})
        for name in ("chunk-1", "chunk-2", "chunk-3"):
            await cluster.start(name)
        with skipping_idle_time():
            await until(lambda: all(state.connected for state in cluster.apps.nodes.status()))

        assert counted(job) == {"created": 5}
        objects = "/buckets/copy/objects"
        refused(await cluster.get(f"{objects}/archived"), 403, "InvalidObjectState")
        await site.done("POST", "/buckets/copy/restore?key=archived&days=1")
        for key, headers in (("coded", {}), ("s3", {}), ("kms", {}), ("own", own), ("archived", {})):
            assert (await cluster.get(f"{objects}/{key}", **headers)).body == large, key
        assert (await cluster.get(f"{objects}/own")).status == 400
        assert (await cluster.call("GET", f"{objects}/coded", key=None)).status == 401
        assert (await site.done("GET", "/buckets/copy/copies"))["coded"] == "2+1"
        await cluster.put(f"{objects}/mine", b"writable")
        assert await site.contents() == {}


async def test_a_small_rename_is_done_at_once_and_its_retry_gets_the_same_result():
    async with running_site() as site:
        await site.put("a/1", "a/2", "z/2")
        refused(await site.send("POST", "/jobs", RENAME), 409, "KeyExists")
        refused(await site.send("POST", "/jobs", RENAME | {"to_prefix": "z" * 1024}), 400, "KeyTooLong")
        order, once = RENAME | {"overwrite": True}, {"idempotency-key": "once"}
        first, again = [await site.send("POST", "/jobs", order, **once) for _ in range(2)]
        assert (first.status, first.json["state"], counted(first.json)) == (200, "done", {"created": 1, "replaced": 1})
        assert again.json == first.json
        assert [*await site.contents()] == ["z/1", "z/2"]
        refused(await site.send("POST", "/jobs", order, **{"idempotency-key": "other"}), 404, "NoSuchKey")


async def test_a_large_rename_checks_all_keys_first_refuses_writes_and_can_be_cancelled():
    async with running_site() as site:
        await site.put("a/1", "a/2", "a/3", "a/4", "a/5", "z/5")
        before = await site.contents()
        failed = await site.run(RENAME)
        assert (failed["state"], failed["reasons"], await site.contents()) == ("failed", {"KeyExists": 1}, before)

        await site.delete("z/5")
        job = await site.done("POST", "/jobs", RENAME)
        refused(await site.cluster.call("PUT", f"{B}/objects/a/6", b""), 503, "PrefixBusy")
        refused(await site.send("POST", "/jobs", RENAME | {"to_prefix": "y/"}), 409, "JobConflict")
        for _ in range(4):
            await site.turn()
        status = (await site.cluster.call("GET", "/status", app=site.cluster.apps.operator)).json
        assert f"job {job['id']}, a rename of the bucket photos: 2 keys done" in status["notes"]
        metrics = (await site.cluster.call("GET", "/metrics", app=site.cluster.apps.operator)).body.decode()
        assert "\ntrilith_jobs_changed_keys 2.0\n" in metrics
        cancelled = await site.done("DELETE", f"/jobs/{job['id']}")
        assert (cancelled["state"], cancelled["checked"], counted(cancelled)) == ("cancelled", 5, {"created": 2})
        assert [*await site.contents()] == ["a/3", "a/4", "a/5", "z/1", "z/2"]
        assert counted(await site.run(RENAME)) == {"created": 3}
        assert [*await site.contents()] == [f"z/{number}" for number in "12345"]


async def test_another_steward_continues_a_job():
    async with running_site(stewards=1) as site:
        await site.put(*"abcde")
        await site.snapshot()
        await site.delete(*"abcde")
        job = await site.done("POST", "/jobs", RESTORE)
        await site.turn()
        await site.cluster.start("steward-1")
        with skipping_idle_time():
            job = await until(lambda: site.done("GET", f"/jobs/{job['id']}"), lambda job: job["state"] != "running")
        assert (counted(job), [*await site.contents()]) == ({"created": 5}, [*"abcde"])


async def test_bad_orders_are_refused_and_leave_nothing():
    table = [
        (None, 400, "MalformedJSON"),
        ({"kind": "erase"}, 400, "MalformedJSON"),
        (RESTORE | {"overwrite": True}, 400, "MalformedJSON"),
        (RESTORE | {"to": "none"}, 404, "NoSuchSnapshot"),
        (RESTORE | {"prefix": "a\x00"}, 400, "InvalidArgument"),
        (RESTORE | {"prefix": "a" * 2000}, 400, "InvalidArgument"),
        (RENAME | {"to_prefix": "a/b/"}, 400, "InvalidArgument"),
        (RENAME | {"to_bucket": "none"}, 404, "NoSuchBucket"),
        ({"kind": "clone", "into": "default"}, 409, "BucketAlreadyExists"),
        ({"kind": "clone", "into": "No_Name"}, 400, "InvalidBucketName"),
    ]
    async with running_site() as site:
        await site.snapshot()
        for order, status, code in table:
            refused(await site.send("POST", "/jobs", order), status, code)
        for method in ("GET", "DELETE"):
            for name in ("1", "x", "9" * 30):
                refused(await site.send(method, f"/jobs/{name}"), 404, "NoSuchJob")
        refused(await site.send("POST", "/jobs/plan?cursor=x", RESTORE), 400, "InvalidCursor")
        (snapshot,) = (await site.done("GET", "/snapshots"))["snapshots"]
        refused(await site.send("POST", f"/buckets/{snapshot['alias']}/jobs", RENAME), 400, "InvalidArgument")
        assert await site.done("GET", "/jobs") == {"jobs": []}


async def test_a_restore_undoes_a_copy_that_changed_only_the_key():
    async with running_site() as site:
        keyed = keyed_cluster.Keyed(site.cluster)
        for name in ("ours", "theirs"):
            await keyed.add(name)
        assert await keyed_cluster.put(keyed.root, "a", keyed_cluster.under("ours"), "photos") == ""
        await site.snapshot()
        copy = keyed_cluster.under("theirs") | {"x-amz-copy-source": "/photos/a"}
        assert (await keyed.root("PUT", "/photos/a", headers=copy)).status == 200
        await keyed.done("DELETE", "/kms/theirs?in_use=true")
        assert counted(await site.run(RESTORE)) == {"replaced": 1}
        assert await keyed_cluster.get(keyed.root, "a", "photos") == ""
        assert counted(await site.run(RESTORE)) == {"unchanged": 1}


async def test_a_restore_marks_a_plain_object_for_encryption_in_a_bucket_that_encrypts(monkeypatch):
    monkeypatch.setattr("api.core.operations.buckets.CACHE_S", 0)
    async with running_site() as site:
        await site.put("a")
        await site.snapshot()
        await site.done("PUT", "/encryption", {"mode": "SSE-S3"})
        await site.delete("a")
        planned = await keyed_cluster.Keyed(site.cluster).trilith(
            "bucket", "restore", "photos", "--to", "good", "--plan"
        )
        assert "warning" not in planned.stderr
        assert counted(await site.run(RESTORE)) == {"created": 1}
        assert (await site.cluster.read(GetObject("photos", "a"))).version.must_encrypt
        await site.done("PUT", "/encryption/existing")
        await site.delete("a")
        assert counted(await site.run(RESTORE)) == {"created": 1}
