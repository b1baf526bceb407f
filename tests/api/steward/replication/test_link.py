"""A link says that it is up to date only if the target has what the source has."""

import pytest
import trio

from api.client.s3_writes import tagging_document
from api.steward.replication import link, target
from tests.api.protocols.s3.local_dialect import md5
from tests.api.steward.replication.sites import BOTH, LOCK, rule, site, two_sites
from tests.polling import until

CUSTOMER = {
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-server-side-encryption-customer-key": "A" * 43 + "=",
    "x-amz-server-side-encryption-customer-key-md5": md5(bytes(32)),
}


async def test_the_wait_fails_without_a_rule_and_while_a_version_is_left_out():
    async with two_sites() as (near, _):
        assert "is not replicated" in await near.wait(code=1)
        await near.replicate()
        secret = await near.put("k", b"secret", **CUSTOMER)
        assert "data -> far: 1 version left out;" in await near.wait(code=1)
        await near.ok("DELETE", f"/data/k?versionId={secret}")
        assert "up to date" in await near.wait()


async def test_a_target_whose_rules_are_disabled_is_not_up_to_date():
    async with two_sites() as (near, _):
        await near.replicate(rule().replace("<Status>Enabled", "<Status>Disabled", 1))
        await near.put("k", b"12345")
        await near.caught_up()
        assert "data -> far: all rules are disabled;" in (await near.trilith("replication", "list", "data")).output
        assert "replication of data to far: all rules are disabled" in (await near.cluster.apps.status.read()).notes


async def test_the_wait_judges_by_a_new_attempt_and_an_idle_target_is_checked(monkeypatch):
    monkeypatch.setattr(link, "RETRY_S_MAX", 10**6)
    async with two_sites() as (near, far):
        await near.replicate()
        await far.cluster.put("/buckets/data/quota", b'{"bytes_max": 100}')
        await near.put("k", bytes(1000))
        assert "QuotaExceeded" in await near.wait(code=1)
        await far.cluster.put("/buckets/data/quota", b'{"bytes_max": 10000}')
        assert "up to date" in await near.wait()
        far.wire.is_truncated = True
        assert "up to date" not in await near.wait(code=1)
        far.wire.is_truncated = False
        await near.wait()
        monkeypatch.setattr(link, "IDLE_PROBE_S", 0.0)
        far.wire.is_truncated = True
        await until(near.link, lambda one: one["error"])


@pytest.mark.exhaustive
async def test_an_upload_that_never_completes_fails_and_stays_failed_during_the_next():
    async with two_sites() as (near, far):
        failed = []

        async def lose_upload(line):
            if is_completion := line.startswith("POST /data/k?uploadId"):
                failed.append((await near.link())["failed"])
                await far.ok("DELETE", line.split()[1])
            return is_completion

        far.wire.drops = lose_upload
        await near.replicate()
        await near.upload("k", {1: b"x"})
        await until(lambda: len(failed) >= 5)
        assert failed[:5] == [0, 0, 0, 1, 1]


@BOTH
@pytest.mark.exhaustive
async def test_the_target_follows_the_removal_of_a_marker_or_of_the_current_version(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        await near.replicate()
        await near.put("k", b"1")
        second = await near.put("k", b"2")
        marker = (await near.ok("DELETE", "/data/k")).headers["x-amz-version-id"]
        await near.caught_up()
        for removed, body in ((marker, b"2"), (second, b"1")):
            await near.ok("DELETE", f"/data/k?versionId={removed}")
            await near.wait()
            assert await far.body("k") == body
        await near.ok("PUT", "/data/k?tagging", tagging_document({"a": "b"}))
        await near.put("k", b"3")
        assert (await near.verify(), await far.body("k"), len((await far.history())["k"])) == ([], b"3", 6)


@pytest.mark.exhaustive
async def test_changes_of_a_replica_reach_its_original_and_do_not_return():
    async with two_sites() as (near, far):
        await far.add_target(near, "near")
        for each, name in ((near, "far"), (far, "near")):
            await each.replicate(rule(name, existing="Disabled"))
            await each.ok("PUT", "/data?object-lock", LOCK)
        await near.put("k", b"1")
        await near.caught_up()
        for here, there, status in ((near, far, "ON"), (far, near, "OFF"), (far, near, "ON"), (near, far, "OFF")):
            here.wire.is_truncated, there.wire.is_truncated = True, False
            await here.hold("k", status)
            await here.wait()
            assert (await there.is_held("k"), (await there.link())["waiting"]) == (status == "ON", 0)
        near.wire.is_truncated = False
        await near.ok("DELETE", "/data/k")
        await near.caught_up()
        marker = (await far.s3("HEAD", "/data/k")).headers["x-amz-version-id"]
        await far.ok("DELETE", f"/data/k?versionId={marker}")
        await far.wait()
        assert await near.body("k") == b"1"
        assert (await near.verify(), await far.verify()) == ([], [])


@pytest.mark.exhaustive
async def test_a_version_that_is_encrypted_later_gets_an_encrypted_replica():
    async with two_sites() as (near, far):
        await near.put("k", b"1")
        await near.replicate()
        await near.caught_up()
        await near.trilith("bucket", "set", "data", "--encrypt", "--existing")
        await until(lambda: far.ok("HEAD", "/data/k"), lambda one: "x-amz-server-side-encryption" in one.headers)


async def test_a_new_write_does_not_wait_for_the_first_copy(monkeypatch):
    monkeypatch.setattr(target, "PARALLEL_KEYS_MAX", 2)
    monkeypatch.setattr(target, "CONNECTION_TIMEOUT_S", 3600.0)
    async with two_sites() as (near, far):

        async def hold_existing(line):
            if line.startswith("PUT /data/a"):
                await trio.sleep_forever()

        far.wire.drops = hold_existing
        for key in ("a1", "a2", "a3", "z"):
            await near.put(key, b"old")
        await near.replicate()
        await until(lambda: sum(line.startswith("PUT /data/a") for line in far.wire.requests) == 2)
        await near.put("z", b"new")
        await until(near.link, lambda one: one["sent"] == 2)
        assert (await far.history())["z"] == (await near.history())["z"]


async def test_many_keys_at_once_are_each_recorded():
    async with site() as far, site() as near:
        await near.add_target(far)
        for key in range(40):
            await near.put(key, b"x")
        await near.replicate()
        assert (await near.caught_up())["sent"] == 40
        assert await far.history() == await near.history()
