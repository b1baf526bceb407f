"""Replicas in another Trilith keep the ids, dates and ETags of their versions, if that cluster allows it."""

import json

import pytest

from api.client.s3_writes import tagging_document
from api.protocols.s3.formats.originals import QUIET
from tests.api.originals import UUID, given
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.steward.replication.sites import BOTH, rule, site, two_sites
from tests.api.users import add
from tests.polling import until

TAGS = tagging_document({"a": "b"})


async def facts(one):
    versions = (await one.cluster.get("/buckets/data/versions")).json["versions"]
    return [(each["key"], each["version_id"], each["created"], each.get("etag")) for each in versions]


async def has_tags(one, version):
    return b"<Tag>" in (await one.ok("GET", f"/data/k?tagging&versionId={version}")).body


async def key_with(one, permissions):
    name = permissions.replace(",", "-")
    made = await add(one.cluster, name, buckets=["data"], rights=permissions.split(","))
    return made["access_key"], made["secret_key"]


@BOTH
@pytest.mark.sample("trilith")
async def test_replicas_keep_ids_dates_and_etags_and_a_given_etag_is_not_taken_for_an_md5(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        await near.ok("PUT", "/data/k", b"1", given("null"))
        await near.replicate()
        await near.put("k", b"2", **given(UUID, "0" * 32))
        await near.ok("PUT", "/data/copy", b"", {"x-amz-copy-source": "/data/k"})
        await near.ok("DELETE", "/data/k")
        await near.upload("k", {1: b"3"})
        await near.caught_up()
        await near.ok("PUT", "/data/k?tagging&versionId=null", TAGS)
        await near.caught_up()
        assert await near.verify("--read") == []
        if not foreign:
            assert (await facts(far), await has_tags(far, "null")) == (await facts(near), True)


@pytest.mark.exhaustive
async def test_a_replica_neither_doubles_an_imported_version_nor_replaces_a_version():
    async with two_sites() as (near, far):
        for one, body in ((far, b"far"), (near, b"near")):
            await one.put("same", b"same", **given(UUID))
            await one.ok("PUT", "/data/k", body, given("null"))
            await one.put("other", body, **given(UUID))
            if one is far:
                later = await far.clock()
                await until(near.clock, lambda now, later=later: now > later)
        await near.replicate()
        await near.caught_up()
        assert await near.verify() == []
        assert {key: len(etags) for key, etags in (await far.history()).items()} == {"same": 1, "k": 2, "other": 2}
        assert [await far.body(name) for name in ("k", "k?versionId=null")] == [b"near", b"far"]


@pytest.mark.parametrize("permissions", ["all", "all,import"])
@pytest.mark.sample("all")
async def test_keeping_needs_its_own_right_and_a_change_finds_its_original_either_way(permissions):
    async with site() as near, site() as far:
        key, keeps = await key_with(far, permissions), "import" in permissions
        user = Client(far.cluster, *key)
        allow = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "*", "Resource": "arn:aws:s3:::data"}
        await user("DELETE", "/data?publicAccessBlock")
        assert code(await user("PUT", "/data?policy", json.dumps({"Statement": [allow]}).encode())) == ""
        for header in (given(UUID), {QUIET: "true"}):
            assert code(await user("DELETE", "/data/z", b"", header)) == ("" if keeps else "AccessDenied")
        await near.add_target(far, key=key)
        await far.add_target(near)
        for one in (near, far):
            await one.replicate(rule(existing="Disabled"))
        ids = [await near.put("k", b"1", **given(UUID)), await near.put("k", b"2"), await near.put("k", b"3")]
        await near.caught_up()
        there = [version for _, version, _, _ in (await facts(far))[2::-1]]
        assert (there == ids) == keeps
        for version in there[:2]:
            await far.ok("PUT", f"/data/k?tagging&versionId={version}", TAGS)
        await far.caught_up()
        assert [await has_tags(near, version) for version in ids] == [True, True, False]


@pytest.mark.exhaustive
async def test_a_change_of_one_replica_reaches_another_with_the_same_id_and_does_not_return():
    async with two_sites() as (near, far), site() as third:
        await near.add_target(third, "third")
        await far.add_target(near)
        await near.replicate(rule(), rule("third", priority=2))
        await far.replicate(rule(existing="Disabled"))
        for number in range(20):  # a site is told by the revision of its replica
            await far.ok("PUT", f"/default/{number}")
        version = await near.put("k", b"1")
        await near.wait()
        far.wire.is_truncated = True
        await far.ok("PUT", "/data/k?tagging", TAGS)
        await until(lambda: has_tags(third, version))
        assert (await near.link())["waiting"] == 0
