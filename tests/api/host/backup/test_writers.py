"""A server and its clone have one identity, and neither removes the other's backup runs."""

import os

import pytest

from api.host.backup import add, writers
from api.host.backup.upkeep import store_keys_in_all_backups
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.commands.backups import BackupSchedule, ForgetBackup, SetBackupSchedule
from metaraft.raft.history import Landmark
from tests.api.host.backup.site import blocking, running_site
from tests.polling import until


async def add_as_clone(site, *arguments, **options):
    """Make a run whose log has another entry than the site's at the latest election."""

    def forked(file, state):
        *common, last = writers.read_history(file, state)
        return (*common, Landmark(last.entry, last.term, b"of clone"))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(add, "read_history", forked)
        return await site.add(*arguments, **options)


async def add_before_the_fork(site):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(add, "read_history", lambda *_: ())
        return (await site.add()).run.name


def runs_of(site):
    return {file.name for file in site.files("runs")}


async def test_a_clone_is_refused_and_writes_no_run_until_it_takes_over(tmp_path):
    async with running_site(tmp_path) as site:
        original = (await site.add()).run.name
        before = {file: file.read_bytes() for file in site.files("")}
        with pytest.raises(Refused, match="--take-over"):
            await add_as_clone(site, 1)
        assert {file: file.read_bytes() for file in site.files("")} == before
        assert (await site.record()).failed.code == "SecondWriter"
        await add_as_clone(site, 1, takes_over=True)
        newest = (await add_as_clone(site, 1)).run.name
        assert runs_of(site) == {original, newest}


async def test_a_refused_original_keeps_the_runs_from_before_the_clone_while_it_tries(tmp_path):
    async with running_site(tmp_path) as site:
        common = await add_before_the_fork(site)
        await add_as_clone(site)
        with pytest.raises(Refused, match="identity"):
            await site.add()
        newest = (await add_as_clone(site, 1)).run.name
        assert runs_of(site) == {common, newest}
        [claim] = site.files("claims")
        os.utime(claim, (0, claim.stat().st_mtime - writers.CLAIM_S - 1))
        newest = (await add_as_clone(site, 1)).run.name
        assert (runs_of(site), site.files("claims")) == ({newest}, [])


async def test_the_first_scheduled_run_after_an_election_keeps_one_more_run(tmp_path):
    async def add_if_due():
        with suppress_refused("BackupNotDue"):
            return await site.add(1, scheduled=True)

    async with running_site(tmp_path) as site:
        first = (await site.add()).run
        await site.commit(SetBackupSchedule(str(tmp_path), BackupSchedule(1, 1)))
        await site.cluster.stop("meta-1")
        await site.cluster.start("meta-1")
        second = (await until(add_if_due)).run
        assert (runs_of(site), second.metadata.term > first.metadata.term) == ({first.name, second.name}, True)
        third = (await until(add_if_due)).run
        assert runs_of(site) == {third.name}


async def test_a_server_stores_no_keys_beside_a_run_that_it_has_not_recorded(tmp_path):
    async with running_site(tmp_path / "own") as site:
        await site.add()
        (tmp_path / "alias").symlink_to(site.folder)
        await blocking(add.add_backup_run, site.config, str(tmp_path / "alias"))
        assert await blocking(store_keys_in_all_backups, site.config) == {}
        await site.commit(ForgetBackup(str(tmp_path / "alias")))
        assert "identity" in (await blocking(store_keys_in_all_backups, site.config))[str(site.folder)]
