"""Replication after either site was restored from a backup, or has lost its data."""

import msgspec
import pytest

from api.client.s3_writes import tagging_document
from api.protocols.s3.formats.locks import write_retention
from api.steward.replication import worker
from api.steward.replication.source import SourceCluster
from metaraft.backup.restore import reset_rows_for_restore
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.steward import ResumeCluster
from metaraft.protocol.locks import Retention
from metaraft.rows.schema import SCHEMA
from metaraft.storage.inspect import FORMAT_KEY, DatabaseFormat
from tests.api.steward.replication.sites import BOTH, LOCK, rule, site, two_sites
from tests.polling import until

RETENTION = write_retention(Retention("GOVERNANCE", 4 * 10**12))


def back_up(one):
    return one.cluster._memory.copy_rows()


async def restore(one, backup, *, keeps_id=True, resumes=True):
    """Without `keeps_id` the old id is forgotten, as in the data of a cluster that an old release restored."""
    rows = backup.copy()
    if keeps_id:
        rows.put(FORMAT_KEY, msgspec.msgpack.encode(DatabaseFormat(SCHEMA, one.cluster.config.cluster_id)))
    reset_rows_for_restore(rows)
    one.cluster._memory.replace_rows(rows)
    if resumes:
        await MetaCalls(one.cluster.apps.meta, one.cluster.config.timings).commit(ResumeCluster())


@pytest.fixture
def restore_source(monkeypatch):
    async def run(near, backup, new_id="restored", **options):
        await near.cluster.stop("steward-1")
        await restore(near, backup, **options)
        monkeypatch.setattr(worker, "SourceCluster", lambda _id, *others: SourceCluster(new_id, *others))
        await near.cluster.start("steward-1")

    return run


@BOTH
@pytest.mark.parametrize("keeps_id", [True, False])
@pytest.mark.sample(every=6)
async def test_each_change_of_a_version_from_before_a_restore_arrives(restore_source, foreign, keeps_id):
    async with site(foreign=foreign) as far, site() as near:
        await near.add_target(far)
        for each in (near, far):
            await each.ok("PUT", "/data?object-lock", LOCK)
        for key in ("changed", "deleted", "overwritten", "undeleted"):
            await near.put(key, b"old")
        marker = (await near.ok("DELETE", "/data/undeleted")).headers["x-amz-version-id"]
        await near.replicate()
        await near.caught_up()
        await restore_source(near, back_up(near), keeps_id=keeps_id)
        await near.hold("changed")
        await near.ok("PUT", "/data/changed?retention", RETENTION)
        await near.ok("PUT", "/data/changed?tagging", tagging_document({"a": "b"}))
        for _ in range(1 if foreign else 2):  # only Trilith gets a marker on top of another
            await near.ok("DELETE", "/data/deleted")
        await near.put("overwritten", b"new")
        await near.wait()
        assert await far.history() == await near.history()
        for part in ("legal-hold", "retention", "tagging"):
            assert await far.body(f"changed?{part}") == await near.body(f"changed?{part}")
        await near.ok("DELETE", f"/data/undeleted?versionId={marker}")
        assert await near.verify() == []
        assert await far.body("undeleted") == b"old"


@pytest.mark.sample(every=2)
@BOTH
async def test_a_restored_cluster_destroys_newer_replicas_only_when_it_is_asked_to(restore_source, foreign):
    async with two_sites(foreign=foreign, bucket="flat") as (near, far):

        async def replicas():
            responses = [await far.s3("GET", f"/flat/{key}") for key in "abcd"]
            return [one.body if one.status == 200 else None for one in responses]

        await far.ok("PUT", "/flat")
        far.wire.is_truncated = True
        await near.replicate()
        for key in "abcd":
            await near.put(key, b"old")
        await near.ok("DELETE", "/data/b")
        backup, far.wire.is_truncated = back_up(near), False
        for key in "abcde":
            await near.put(key, b"newer")
        await near.caught_up()
        await restore_source(near, backup)
        assert "newer at the target" in await near.wait(code=1)
        await near.put("c", b"third")
        await near.ok("DELETE", "/data/d")
        await until(near.link, lambda link: link["failed"] == 2)  # a verification skips a version whose state changes
        assert {*await near.verify("--repair", code=1)} == {*(f"{key} newer" for key in "abcd"), "e extra"}
        assert await replicas() == [b"newer"] * 4
        assert await near.verify("--repair", "--overwrite") == ["e extra"]
        assert await replicas() == [b"old", None, b"third", None]


@pytest.mark.exhaustive
async def test_a_version_from_a_backup_does_not_destroy_a_later_object_without_an_origin(restore_source):
    async with two_sites(foreign=True, bucket="flat") as (near, far):
        await near.replicate()
        await near.put("k", b"old")
        written, backup = await near.clock(), back_up(near)
        await far.ok("PUT", "/flat")
        await near.caught_up()
        await until(far.clock, lambda date: date > written)
        await far.ok("PUT", "/flat/k", b"newer")
        await restore_source(near, backup)
        assert await near.verify("--repair", code=1) == ["k newer"]
        assert (await far.ok("GET", "/flat/k")).body == b"newer"


@pytest.mark.exhaustive
async def test_the_second_site_gives_a_restored_first_site_its_later_versions_back(restore_source):
    async with two_sites() as (first, second):
        await first.replicate()
        await first.put("k", b"old")
        await first.caught_up()
        backup = back_up(first)
        for key in ("k", "later"):
            await first.put(key, b"newer")
        await first.caught_up()
        await second.add_target(first, "first")
        await second.replicate(rule("first", existing="Disabled"))
        await restore_source(first, backup)
        assert await first.verify(code=1) == ["k newer", "later extra"]
        await second.trilith("replication", "add", "data", "first", "--wait")
        assert (await first.history(), await first.verify()) == (await second.history(), [])


@BOTH
@pytest.mark.exhaustive
async def test_a_second_restore_of_one_backup_writes_after_the_first(restore_source, foreign):
    async with two_sites(foreign=foreign) as (near, far):
        await near.replicate()
        backup = back_up(near)
        for name, writes in (("first", 9), ("second", 1)):
            await restore_source(near, backup, name)
            for _ in range(writes):
                await near.put("k", name.encode())
            await near.caught_up()
            assert await far.body("k") == name.encode()


@BOTH
@pytest.mark.exhaustive
async def test_a_restore_of_the_target_is_noticed_and_repaired(foreign):
    async with two_sites(foreign=foreign) as (near, far):
        for each in (near, far):
            await each.ok("PUT", "/data?object-lock", LOCK)
        for key in ("deleted", "held"):
            await near.put(key, b"old")
        await near.replicate()
        await near.caught_up()
        backup = back_up(far)
        await near.ok("DELETE", "/data/deleted")
        await near.hold("held")
        for key in ("later", "lost"):
            await near.put(key, b"new")
        await near.caught_up()
        await restore(far, backup)
        assert "4 differences" in await near.wait(code=1)
        await until(near.link, lambda link: not link["verification"]["running"])
        await near.hold("later")
        assert await near.verify(code=1) == ["deleted not_deleted", "held differs lock", "lost missing"]
        assert await near.verify("--repair") == []
        assert (await far.history(), await far.is_held("held"), await far.is_held("later")) == (
            await near.history(),
            True,
            True,
        )


@pytest.mark.parametrize("existing", ["Enabled", "Disabled"])
@pytest.mark.exhaustive
async def test_the_runbook_refills_a_first_site_that_has_lost_its_data(existing):
    async with two_sites() as (first, second):
        empty = back_up(first)
        await second.add_target(first, "first")
        await second.replicate(rule("first", existing=existing))
        await second.caught_up()
        await first.replicate()
        for key, body in (("both", b"1"), ("both", b"2"), ("first", b"3"), ("gone", b"4")):
            await first.put(key, body)
        await first.ok("DELETE", "/data/gone")
        await first.caught_up()
        for key in ("both", "second"):
            await second.put(key, b"5")
        assert (await second.verify(), await first.verify()) == ([], [])
        await first.cluster.stop("steward-1")
        await restore(first, empty)
        await second.trilith("replication", "add", "data", "first")
        assert "up to date" in await second.wait()
        assert await first.history() == await second.history()


async def test_the_commands_name_the_pause_instead_of_waiting(restore_source):
    async with two_sites() as (near, _):
        await near.replicate()
        await restore_source(near, back_up(near), resumes=False)
        assert "trilith resume" in await near.wait(code=1)
        await near.verify(code=1)
