"""`trilith replication verify` finds each kind of difference, and repairs it."""

import pytest
import trio

from api.client.s3_writes import tagging_document
from api.steward.replication import verifier
from metaraft.state import replication_verification
from tests.api.steward.replication.sites import BOTH, two_sites
from tests.polling import until


async def delete_current(far, key):
    version = (await far.ok("HEAD", f"/data/{key}")).headers["x-amz-version-id"]
    await far.ok("DELETE", f"/data/{key}?versionId={version}")


@BOTH
@pytest.mark.slow
async def test_each_difference_is_named_and_repaired(foreign, monkeypatch):
    monkeypatch.setattr(verifier, "STEP_ITEMS_MAX", 3)
    async with two_sites(foreign=foreign) as (near, far):
        await near.replicate()
        for key in ("equal", "hidden", "lost", "older", "replaced", "tags", "undeleted"):
            await near.put(key, b"1", x_amz_tagging="a=b")
        await near.ok("DELETE", "/data/undeleted")
        await near.caught_up()
        older = (await far.ok("HEAD", "/data/older")).headers["x-amz-version-id"]
        await near.put("older", b"2")
        assert await near.verify("--read") == []

        written = await near.clock()
        await until(far.clock, lambda date: date > written)  # the clocks of two clusters differ
        await far.ok("DELETE", "/data/hidden")
        await delete_current(far, "lost")
        await far.ok("DELETE", f"/data/older?versionId={older}")
        await far.put("replaced", b"x")
        await far.ok("PUT", "/data/tags?tagging", tagging_document({"a": "c"}))
        marker = (await far.s3("HEAD", "/data/undeleted")).headers["x-amz-version-id"]
        await far.ok("DELETE", f"/data/undeleted?versionId={marker}")
        await far.put("a%20%2Bz")
        assert await near.verify(code=1) == [
            "hidden missing",
            "lost missing",
            "older missing",
            "replaced differs a different object is current at the target" if foreign else "replaced newer",
            "tags differs tags",
            "undeleted not_deleted",
            "a +z extra",
        ]
        assert "trilith replication verify data --repair" in await near.wait(code=1)
        status = (await near.cluster.call("GET", "/status", app=near.cluster.apps.operator)).json
        assert ("degraded", "replication of data to far: 6 differences") in [
            (one["severity"], one["text"]) for one in status["findings"]
        ]

        changed = await far.clock()
        await until(near.clock, lambda date: date > changed)
        assert await near.verify("--repair", "--overwrite") == ["a +z extra"]
        here, there = await near.history(), await far.history()
        assert {key: there[key][: len(etags)] for key, etags in here.items()} == here
        assert (len(there["tags"]), await far.body("tags?tagging")) == (1, await near.body("tags?tagging"))


@pytest.mark.exhaustive
@BOTH
async def test_lost_versions_of_a_deleted_key_are_found_after_the_rule_was_added_again(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        await near.replicate()
        replicas = []
        for body in (b"1", b"2"):
            await near.put("k", body)
            await near.caught_up()
            replicas.append((await far.ok("HEAD", "/data/k")).headers["x-amz-version-id"])
        await near.trilith("replication", "remove", "data", "far")
        await near.trilith("replication", "add", "data", "far", "--wait")
        await near.ok("DELETE", "/data/k")
        assert await near.verify() == []

        for version in (*replicas, (await far.s3("HEAD", "/data/k")).headers["x-amz-version-id"]):
            await far.ok("DELETE", f"/data/k?versionId={version}")
        assert await near.verify(code=1) == ["k missing"] * 2
        assert await near.verify("--repair") == []
        assert await far.history() == await near.history()


@pytest.mark.exhaustive
@BOTH
async def test_one_lost_older_version_is_found_after_the_rule_was_added_again(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        await near.replicate()
        replicas = []
        for body in (b"1", b"2", b"3"):
            await near.put("k", body)
            await near.caught_up()
            replicas.append((await far.ok("HEAD", "/data/k")).headers["x-amz-version-id"])
        await near.trilith("replication", "remove", "data", "far")
        await near.trilith("replication", "add", "data", "far", "--wait")
        assert await near.verify() == []

        await far.ok("DELETE", f"/data/k?versionId={replicas[0]}")
        assert await near.verify(code=1) == ["k missing"]
        assert await near.verify("--repair") == []
        assert await far.body("k") == b"3"


@pytest.mark.exhaustive
async def test_only_a_read_finds_other_bytes_behind_equal_headers():
    async with two_sites(foreign=True) as (near, far):
        await near.upload("k", {1: b"right"})
        await near.replicate()
        await near.caught_up()
        origin = "x-amz-meta-trilith-origin"
        await far.upload("k", {1: b"wrong"}, {origin: (await far.ok("HEAD", "/data/k")).headers[origin]})
        assert await near.verify("--read", code=1) == ["k differs content"]
        assert await near.verify("--read", "--repair") == []
        assert await far.body("k") == b"right"


@pytest.mark.exhaustive
async def test_another_steward_continues_and_the_named_findings_are_bounded(monkeypatch):
    monkeypatch.setattr(verifier, "STEP_ITEMS_MAX", 2)
    monkeypatch.setattr(replication_verification, "DIFFERENCES_LISTED_MAX", 2)
    async with two_sites() as (near, far):
        await near.replicate()
        for key in "abcde":
            await near.put(key)
            await near.caught_up()
        for key in "abc":
            await delete_current(far, key)
        reached = trio.Event()

        async def hold_once(line):
            if line == "HEAD /data/c" and not reached.is_set():
                reached.set()
                await trio.sleep_forever()

        far.wire.drops = hold_once
        await near.cluster.call("POST", "/buckets/data/replication/verification")
        await reached.wait()
        await near.cluster.stop("steward-1")
        far.wire.requests.clear()
        await near.cluster.start("steward-1")
        ended = (await until(near.link, lambda link: not link["verification"]["running"]))["verification"]
        assert (ended["checked"], ended["found"], "HEAD /data/a" in far.wire.requests) == (5, {"missing": 3}, False)
        assert (await near.wait(code=1)).count("): missing") == 2
        assert await near.verify("--cancel") == []
        await near.wait()
