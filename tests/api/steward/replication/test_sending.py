"""What arrives at a target, which is another Trilith or looks like any other store."""

import time

import pytest
import trio

from api.core.encryption.headers import KEY_ID
from api.steward.replication import target
from cluster.errors import Unavailable
from cluster.limits import KIB, MIB
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.permissions.users import user
from tests.api.steward.replication.sites import BOTH, ENABLED, LOCK, rule, site, two_sites
from tests.api.users import operator
from tests.polling import until
from tests.seeded import random_bytes

PARTS = {1: random_bytes(5 * MIB), 3: b"the last part"}


async def shown(cluster, key):
    """All that a client sees of an object, except what names a version or a request."""
    answer = await cluster.ok("GET", f"/data/{key}", b"", {"x-amz-checksum-mode": "ENABLED"})
    own = (
        "last-modified",
        "request-id",
        "x-amz-id-2",
        "version-id",
        "replication-status",
        "replica",
        "origin",
        "revision",
    )
    headers = {name: value for name, value in answer.headers.items() if not name.endswith(own)}
    return headers, answer.body, (await cluster.ok("GET", f"/data/{key}?tagging")).body


def retention(mode, year):
    return (
        f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{year}-01-01T00:00:00Z</RetainUntilDate></Retention>".encode()
    )


@BOTH
@pytest.mark.exhaustive
async def test_a_replica_equals_its_version_and_follows_its_tags_and_lock(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        for each in (near, far):
            await each.ok("PUT", "/data?object-lock", LOCK)
        described = {
            "content-type": "text/plain",
            "cache-control": "no-cache",
            "x-amz-meta-name": "Zoë",
            "x-amz-tagging": "a=1%202&b=",
            "x-amz-object-lock-mode": "GOVERNANCE",
            "x-amz-object-lock-retain-until-date": "2090-01-01T00:00:00Z",
            "x-amz-object-lock-legal-hold": "ON",
            "content-md5": md5(b"first"),
        }
        first = await near.put("a%20%2B%C3%BC", b"first", **described)
        await near.put("empty")
        await near.put("chunks", random_bytes(300 * KIB))
        await near.upload("parts", PARTS)
        await near.ok(
            "PUT", "/data/copy", b"", {"x-amz-copy-source": "data/chunks", "x-amz-checksum-algorithm": "SHA1"}
        )
        await near.replicate()
        assert (await near.caught_up())["sent"] == 5
        for key in ("a%20%2B%C3%BC", "empty", "chunks", "parts", "copy"):
            assert await shown(far, key) == await shown(near, key)
            assert (await near.status(key), await far.status(key)) == ("COMPLETED", None if foreign else "REPLICA")

        await near.put("a%20%2B%C3%BC", b"second")
        await near.caught_up()
        old = f"/data/a%20%2B%C3%BC?versionId={first}"
        await near.ok("DELETE", f"{old}&tagging")
        await near.ok("PUT", f"{old}&legal-hold", b"<LegalHold><Status>OFF</Status></LegalHold>")
        await near.ok("PUT", f"{old}&retention", retention("GOVERNANCE", 2095))
        await near.caught_up()
        await near.ok(
            "PUT", f"{old}&retention", retention("GOVERNANCE", 2080), {"x-amz-bypass-governance-retention": "true"}
        )
        await near.caught_up()
        versions = (await far.cluster.get("/buckets/data/versions?prefix=a")).json["versions"]
        replica = (await far.ok("HEAD", f"/data/a%20%2B%C3%BC?versionId={versions[1]['version_id']}")).headers
        assert "x-amz-tagging-count" not in replica
        assert replica["x-amz-object-lock-legal-hold"] == "OFF"
        assert replica["x-amz-object-lock-retain-until-date"].startswith("2095")  # a retention is never shortened
        assert await far.history() == await near.history()


@pytest.mark.exhaustive
async def test_encrypted_objects_arrive_encrypted_and_a_clients_key_holds_back_nothing():
    async with two_sites() as (near, far):
        key = {
            "x-amz-server-side-encryption-customer-algorithm": "AES256",
            "x-amz-server-side-encryption-customer-key": "A" * 43 + "=",
            "x-amz-server-side-encryption-customer-key-md5": md5(bytes(32)),
        }
        secret = await near.put("inline", b"secret", **key)
        await near.put("inline", b"text", x_amz_server_side_encryption="aws:kms")
        await near.put("chunks", random_bytes(300 * KIB), x_amz_server_side_encryption="AES256")
        await near.upload("parts", PARTS, {"x-amz-server-side-encryption": "aws:kms"})
        await near.replicate()
        assert (await near.caught_up())["unsendable"] == 1
        for name in ("inline", "chunks", "parts"):
            here, there = await shown(near, name), await shown(far, name)
            assert there[1] == here[1]
            for header in ("x-amz-server-side-encryption", "x-amz-checksum-crc64nvme"):
                assert there[0][header] == here[0][header]
        assert await near.status("inline") == "COMPLETED"
        failed = await near.ok("HEAD", f"/data/inline?versionId={secret}", b"", key)
        assert failed.headers["x-amz-replication-status"] == "FAILED"


@BOTH
@pytest.mark.exhaustive
async def test_a_cut_link_loses_nothing_and_lost_responses_add_no_version(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        far.wire.is_truncated = True
        await near.replicate()
        for body in (b"1", b"2", b"1"):
            await near.put("k", body)
        await near.ok("DELETE", "/data/k")
        await near.put("k", b"3")
        await near.upload("parts", PARTS)
        down = await until(near.link, lambda one: one["error"])
        assert (down["waiting"], down["waiting_bytes"], down["failed"]) == (6, 5 * MIB + 17, 0)
        assert await near.status("k") == "PENDING"
        seen = []

        async def every_other_write(line):
            seen.append(line)
            return not line.startswith(("HEAD", "GET")) and "partNumber=1" not in line and seen.count(line) % 2

        far.wire.is_truncated, far.wire.drops_response = False, every_other_write
        assert (await near.caught_up())["error"] == ""
        assert await far.history() == await near.history()
        assert sum("parts?partNumber=1" in line for line in far.wire.requests) == 1  # the upload was continued


async def test_a_key_that_the_target_refuses_holds_back_only_itself():
    async with two_sites() as (near, far):
        await far.cluster.put("/buckets/data/quota", b'{"bytes_max": 100}')
        await near.replicate()
        await near.put("big", bytes(1000))
        await near.put("big", b"later")
        await near.put("other", b"x")
        await until(near.link, lambda one: (one["waiting"], one["failed"]) == (2, 1))
        assert (await near.status("big"), await near.status("other")) == ("PENDING", "COMPLETED")
        assert [*await far.history()] == ["other"]
        (failure,) = (await near.cluster.get("/buckets/data/replication/failures")).json["failures"]
        assert (failure["key"], failure["error"].partition(":")[0]) == ("big", "QuotaExceeded")
        assert await near.status(f"big?versionId={failure['version_id']}") == "FAILED"
        await far.cluster.put("/buckets/data/quota", b'{"bytes_max": 10000}')
        assert (await near.caught_up())["failed"] == 0
        assert await far.history() == await near.history()


@pytest.mark.exhaustive
async def test_two_sites_that_replicate_to_each_other_end_on_the_same_version_without_a_loop():
    async with two_sites() as (near, far):
        await far.add_target(near, "near")
        near.wire.is_truncated = far.wire.is_truncated = True
        await near.replicate(rule(existing="Disabled"))
        await far.replicate(rule("near", existing="Disabled"))
        for key in ("both", "here"):
            await near.put(key, near.url.encode())
        written = await near.clock()
        await until(far.clock, lambda date: date > written)  # the clocks of two clusters differ
        for key in ("there", "both"):
            await far.put(key, far.url.encode())
        near.wire.is_truncated = far.wire.is_truncated = False
        await near.caught_up()
        await far.caught_up()
        here, there = await near.history(), await far.history()
        assert [len(here[key]) for key in here] == [2, 1, 1]
        assert {key: etags[:1] for key, etags in here.items()} == there
        assert ((await near.link())["sent"], (await far.link())["sent"]) == (1, 2)
        assert "1 version left out" in await near.wait(code=1)
        await far.wait()
        assert await near.verify("--repair") == []
        await far.caught_up()
        assert {*(await far.history())["both"]} == {*here["both"]}
        assert await near.body("both") == await far.body("both") == far.url.encode()
        await near.wait()


@BOTH
async def test_a_replica_gets_the_kms_key_of_the_same_name_or_fails(foreign, monkeypatch):
    monkeypatch.setattr("api.steward.replication.feature_trials.UNSUPPORTED_CACHE_S", 0)
    async with two_sites(foreign=foreign) as (near, far):
        await operator(near.cluster, "POST", "/kms", {"name": "payroll"})
        await near.replicate()
        await near.put("k", b"x", x_amz_server_side_encryption="aws:kms", **{KEY_ID: "payroll"})
        await until(near.link, lambda link: link["failed"])
        assert "payroll" in await near.wait(code=1)
        assert await far.history() == {}
        await operator(far.cluster, "POST", "/kms", {"name": "payroll"})
        await near.wait()
        assert (await far.ok("HEAD", "/data/k")).headers[KEY_ID].endswith("/payroll")


@BOTH
async def test_a_target_without_versioning_keeps_the_objects_that_only_it_has(foreign):
    async with two_sites(foreign=foreign, bucket="flat") as (near, far):

        async def at_target():
            responses = [await far.s3("GET", f"/flat/{key}") for key in ("older", "deleted", "seeded", "newer")]
            return [one.body if one.status == 200 else None for one in responses]

        await far.ok("PUT", "/flat")
        for key in ("older", "deleted", "seeded"):
            await far.ok("PUT", f"/flat/{key}", b"theirs")
        written = await far.clock()
        await until(near.clock, lambda date: date > written)
        await near.replicate()
        await near.put("newer", b"first")
        await near.caught_up()
        await far.ok("PUT", "/flat/newer", b"theirs")
        await near.put("seeded", b"theirs")
        await near.ok("DELETE", "/data/deleted")
        for key in ("older", "seeded", "newer"):
            await near.put(key, b"ours")
        await until(near.link, lambda link: link["waiting"] == link["failed"] == 3)
        assert "the only copy" in await near.wait(code=1)
        await near.verify("--repair", code=1)
        assert await at_target() == [b"theirs", b"theirs", b"ours", b"theirs"]
        assert await near.verify("--repair", "--overwrite") == []
        assert await at_target() == [b"ours", None, b"ours", b"ours"]


@BOTH
@pytest.mark.parametrize("late", ["PUT", "DELETE"])
@pytest.mark.exhaustive
async def test_a_request_that_arrives_after_newer_versions_does_not_become_the_last(foreign, late):
    async with two_sites(foreign=foreign) as (near, far):
        await near.replicate()
        await near.put("k", b"first")
        await near.caught_up()
        held, release = trio.Event(), trio.Event()

        async def hold_once(line):
            if line.startswith(late) and not held.is_set():
                held.set()
                await release.wait()
            return False

        far.wire.drops = hold_once
        await near.ok(late, "/data/k")
        await held.wait()
        await near.change_target("far")  # restarts the sender, as a new steward does
        await near.put("k", b"last")
        await near.caught_up()
        responses = far.wire.responses
        release.set()
        await until(lambda: far.wire.responses > responses)
        assert await far.history() == await near.history()


@pytest.mark.exhaustive
async def test_the_bandwidth_limit_holds_for_all_keys_together():
    async with two_sites(bytes_per_s=MIB) as (near, _):
        for key in range(4):
            await near.put(key, bytes(100 * KIB))
        began = time.monotonic()
        await near.replicate()
        await near.caught_up()
        assert time.monotonic() - began > 400 / 1024  # a busy machine only adds to it


async def test_no_marker_is_skipped_after_the_target_has_failed_to_tell_its_versioning(monkeypatch):
    asked = trio.Event()

    async def fail(*_, **__):
        asked.set()
        raise Unavailable("NoQuorum", "the target has no leader")

    async with two_sites() as (near, far):
        await near.replicate()
        with monkeypatch.context() as patched:
            patched.setattr(target.RemoteTarget, "is_versioning_enabled", fail)
            await near.put("key", b"ours")
            await asked.wait()
        for key in ("key", "key", "absent"):
            await near.ok("DELETE", f"/data/{key}")
        await near.caught_up()
        assert await far.history() == await near.history()


async def key_that_may_not_read_versioning(far):
    allowed = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    sender = await user(far.cluster, "sender", allowed, allowed | {"Effect": "Deny", "Action": "s3:GetBucketVer*"})
    return sender.access, sender.secret


async def test_no_marker_is_skipped_if_the_key_may_not_read_the_versioning_of_the_target():
    async with site() as far, site() as near:
        await near.add_target(far, key=await key_that_may_not_read_versioning(far))
        await near.replicate()
        await near.put("key", b"ours")
        for key in ("key", "key", "absent"):
            await near.ok("DELETE", f"/data/{key}")
        assert (await near.caught_up())["failed"] == 0
        assert await far.history() == await near.history()


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_a_target_with_suspended_versioning_keeps_an_only_copy_that_a_marker_hides(method):
    suspended = ENABLED.replace(b"Enabled", b"Suspended")
    async with site() as far, site() as near:
        await far.ok("PUT", "/data?versioning", suspended)
        await far.ok("PUT", "/data/key", b"theirs")
        await far.ok("PUT", "/data?versioning", ENABLED)
        await far.ok("DELETE", "/data/key")
        await far.ok("PUT", "/data?versioning", suspended)
        written = await far.clock()
        await until(near.clock, lambda date: date > written)
        await near.add_target(far, key=await key_that_may_not_read_versioning(far))
        await near.replicate()
        await near.ok(method, "/data/key")
        link = await until(near.link, lambda link: link["failed"] or not (link["waiting"] or link["searching"]))
        assert (link["failed"], await far.body("key?versionId=null")) == (1, b"theirs")
        await near.verify("--repair", "--overwrite", code=None)
        assert (await near.caught_up())["failed"] == 0


async def test_a_target_keeps_its_only_copy_after_it_has_suspended_versioning(monkeypatch):
    monkeypatch.setattr(target, "VERSIONING_CACHE_S", 0.0)
    async with two_sites() as (near, far):
        await near.replicate()
        await near.put("first", b"ours")
        await near.caught_up()
        await far.ok("PUT", "/data?versioning", ENABLED.replace(b"Enabled", b"Suspended"))
        await far.ok("PUT", "/data/key", b"theirs")
        written = await far.clock()
        await until(near.clock, lambda date: date > written)
        await near.put("key", b"ours")
        await until(near.link, lambda link: link["failed"] == 1)
        assert await far.body("key") == b"theirs"
