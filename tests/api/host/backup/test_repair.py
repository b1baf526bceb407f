"""A backup finds and repairs its own damage, and finds a way out of the faults of its destination."""

import errno
import shutil
from datetime import UTC, datetime

import pytest
import trio

from api.client.s3 import S3Client
from api.client.s3_writes import lock_from_headers, put_object_subresource
from api.host.backup import add, catalog, mounts, repair
from api.host.backup.catalog import ChunkCatalog
from api.host.backup.destination import Destination
from api.host.backup.fill import restore_lost_chunks
from api.host.backup.metadata_rows import referenced_chunks
from api.host.backup.opening import open_destination
from api.host.backup.stores import FolderStore
from api.host.backup.upkeep import repeat_upkeep
from api.protocols.s3.formats.locks import write_configuration
from cluster.errors import Refused, Unavailable
from cluster.identity import write_cluster_keys
from cluster.sealing import ClusterKeys, PreviousKey
from metaraft.backup import runs, save
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import BackupSchedule, ForgetBackup, SetBackupSchedule, StartBackup
from metaraft.protocol.locks import DAY_MS, BucketLock, DefaultRetention
from tests.api.cli.served import invoke
from tests.api.host.backup.site import blocking, flip, restored_site, running_site
from tests.api.protocols.s3.permissions.users import user
from tests.api.served_cluster import served
from tests.api.whole_cluster import CLUSTER_KEY
from tests.clients.other_stores import minio
from tests.polling import until

PREVIOUS = (PreviousKey(bytes(32), datetime(2020, 1, 1, tzinfo=UTC)),)


async def scheduled_run(site, keep=0):
    await site.commit(SetBackupSchedule(str(site.folder), BackupSchedule(1, keep)))
    await site.commit(ForgetBackup(str(site.folder)))  # so that a run is due at once
    return await site.add(keep, scheduled=True)


def make_unreadable(file, patch):
    """As a bad sector does, until the file is written again."""
    content, read = (file.stat().st_ino, file.stat().st_mtime_ns), FolderStore.read

    def fail(store, name, *span):
        if str(file).endswith(name) and (file.stat().st_ino, file.stat().st_mtime_ns) == content:
            raise OSError(errno.EIO, "Input/output error")
        return read(store, name, *span)

    patch.setattr(FolderStore, "read", fail)


DAMAGE = {
    "flipped": lambda file, _patch: flip(file, 40),
    "cut": lambda file, _patch: file.write_bytes(file.read_bytes()[:50]),
    "deleted": lambda file, _patch: file.unlink(),
    "unreadable": make_unreadable,
}


@pytest.mark.sample(every=24)
@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("kind", ["packs/*/*", "index/*", "runs/*", "states/*.ids.*", "states/*.metadata.*", "keys/*"])
async def test_the_schedule_alone_repairs_each_kind_of_file(tmp_path, monkeypatch, kind, damage):
    async with running_site(folder := tmp_path / "backup") as site:
        write_cluster_keys(site.base / "cluster.key", ClusterKeys(CLUSTER_KEY, None, PREVIOUS))
        await site.put("a", "b")
        first = (await site.add()).run.name
        write_cluster_keys(site.base / "cluster.key", ClusterKeys(CLUSTER_KEY))
        DAMAGE[damage](min(folder.glob(f"*/{kind}")), monkeypatch)
        added = await scheduled_run(site, keep=5)
        assert (added.damaged_runs, added.not_removed) == ([first] * ("metadata" in kind), "")
        assert (await site.record()).good.progress.damaged_runs == len(added.damaged_runs)
        assert len(site.files("keys")) == 2
        assert len(site.files("runs")) == 2 or (kind, damage) == ("runs/*", "deleted")
        for run in site.files("runs"):
            await site.command(
                "backup", "verify", folder, "--read", "--run", run.name, code=7 * (run.name in added.damaged_runs)
            )
        assert (await site.record()).failed is None
    async with restored_site(folder) as site:
        await blocking(restore_lost_chunks, site.config, str(folder))
        await site.assert_readable("a", "b")


async def test_runs_at_any_interval_read_each_pack_once_within_a_month(tmp_path, monkeypatch):
    monkeypatch.setattr(repair, "SCRUB_BYTES_MIN", 1)
    monkeypatch.setattr(catalog, "PACK_CHUNKS_MAX", 1)
    async with running_site(tmp_path) as site:
        await site.put(*"abcdefgh")
        run, read = (await site.add()).run, []
    monkeypatch.setattr(ChunkCatalog, "find_damaged_chunks", lambda _, chosen, **_options: read.extend(chosen.entries))
    with open_destination(str(tmp_path), tmp_path) as destination:
        packs = ChunkCatalog(destination)
        for days in (1.01, 7, 20):
            for _ in range(int(30 / days)):
                state = repair.BackupScrubber(destination)
                state.scrub_packs(packs, run.metadata.state_time_ms + int(days * DAY_MS), everything=False)
                destination.write_run_manifest(state.repair_earlier_runs(packs, run))
            assert len(read) == len({*read}) == 8
            read.clear()


async def test_a_verdict_lasts_until_the_chunk_is_sent_again(tmp_path, monkeypatch):
    monkeypatch.setattr(repair.BackupScrubber, "_is_due_for_scrub", lambda self, name: name in self.suspects)
    async with running_site(tmp_path) as site:
        await site.put("a")
        first = (await site.add()).run.name
        flip(*site.files("packs"))
        await blocking(invoke, "backup", "verify", tmp_path, "--read", code=8)  # it finds the cluster by itself
        assert (await site.record()).failed.code == "BackupDamaged"
        await site.command("backup", "verify", tmp_path, code=8)
        await site.delete("a")
        assert (await site.add()).damaged_runs == [first]
        await site.command("backup", "verify", tmp_path, "--run", first, code=8)
        assert ((await site.record()).failed, site.files("verdicts")) == (None, [])
        await site.put("a")
        added = await site.add()
        assert (added.run.sent_chunks, added.run.damaged_files, added.damaged_runs) == (1, (), [])


@pytest.mark.exhaustive
async def test_a_run_that_nothing_can_read_does_not_stop_the_removal_of_others(tmp_path):
    async with running_site(tmp_path) as site:
        await site.put("a")
        first = (await site.add()).run.name
        await site.add()
        for file in (*site.files("states"), *tmp_path.glob(f"*/runs/{first}")):
            flip(file, 40)
        added = await scheduled_run(site, keep=5)
        assert (added.not_removed, len(added.damaged_runs), len(site.files("runs"))) == ("", 1, 2)


async def test_a_backup_begins_again_on_its_emptied_drive_and_never_beneath_that_drive(tmp_path, monkeypatch):
    async with running_site(tmp_path / "mount") as site:
        (site.base / site.config.run).mkdir(exist_ok=True)
        with monkeypatch.context() as mounted:
            mounted.setattr(mounts, "_dedicated_mount", lambda *_: "/ /mount")
            for _ in range(2):
                await site.add()
                shutil.rmtree(site.folder / "trilith-backup")
        for failures in (1, 2):
            with pytest.raises(Refused, match="may not be mounted"):
                await site.add()
            assert (site.files(""), (await site.record()).failures) == ([], failures)
            (site.folder / "trilith-backup").mkdir(exist_ok=True)  # as an earlier release has left it
        await site.add(force=True)
        await site.add()


@pytest.mark.exhaustive
async def test_a_run_waits_for_a_living_run_and_replaces_a_killed_one(tmp_path, monkeypatch):
    async def count_looks(*arguments, find=runs.find_backup_record):
        looks.append(await find(*arguments))
        return looks[-1]

    async with running_site(tmp_path) as site:
        (tmp_path / "trilith-backup").mkdir()
        looks, meta = [], MetaCalls(site.cluster.apps.meta, site.config.timings)
        monkeypatch.setattr(runs, "find_backup_record", count_looks)
        async with trio.open_nursery() as nursery:

            async def work(first):
                nursery.start_soon(site.add)
                await until(lambda: len(looks) > 1)
                await first.confirm_chunks_protected_from_gc()

            await runs.run_recorded_backup(meta, str(tmp_path), work, full=True)
        monkeypatch.setattr(runs, "PROGRESS_REPORT_INTERVAL_S", 0.02)
        await site.commit(StartBackup(str(tmp_path), "killed", True))
        await site.add()
        monkeypatch.setattr(runs, "NO_PROGRESS_TIMEOUT_S", 0.05)
        with pytest.raises(Unavailable):
            await runs.run_recorded_backup(meta, str(tmp_path), lambda _run: trio.Event().wait(), full=True)
        assert (await site.record()).failed.code == "BackupStalled"


@pytest.mark.exhaustive
async def test_saving_and_reading_the_metadata_count_as_steps_of_a_run(tmp_path, monkeypatch):
    counts, callers = [], []

    def counting(function):
        def counted(*arguments, **options):
            before = len(counts)
            result = function(*arguments, **options)
            result = [*result] if function is referenced_chunks else result
            callers.append((function.__name__, len(counts) > before))
            return result

        return counted

    monkeypatch.setattr(Destination, "count_progress", lambda _destination: counts.append(1))
    for module, name in ((add, "referenced_chunks"), (save, "finalize_backup_file"), (save, "verify_database_hash")):
        monkeypatch.setattr(module, name, counting(getattr(module, name)))
    async with running_site(tmp_path) as site:
        await site.put("a")
        await site.add()
    assert {*callers} == {("referenced_chunks", True), ("finalize_backup_file", True), ("verify_database_hash", True)}


@pytest.mark.exhaustive
async def test_a_schedule_sends_everything_again_if_the_key_of_the_earlier_runs_is_gone(tmp_path, monkeypatch):
    async with running_site(tmp_path) as other, served(other.cluster) as access:
        monkeypatch.setattr("tests.api.cli.served.NO_KEYS", {})
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", access.access_key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", access.secret_key)
        async with running_site(url := f"{access.endpoint}/default") as site:
            await site.put("a")
            first = (await site.add()).run.name
            write_cluster_keys(site.base / "cluster.key", ClusterKeys(bytes(32)))
            added = await scheduled_run(site, keep=1)
            assert (added.run.sent_chunks, "needs the cluster key" in added.not_removed) == (1, True)
            await site.command("backup", "remove", url, first, "--yes")
            await blocking(repeat_upkeep, site.config, url, 1)
            assert not (await site.record()).needs_cleanup_retry
            await site.command("backup", "verify", url, "--read")


@pytest.mark.exhaustive
@pytest.mark.parametrize("may_read", [False, True])
async def test_a_key_that_cannot_see_whether_its_bucket_is_locked_is_reported(may_read, tmp_path, monkeypatch):
    actions = [
        "s3:GetObject",
        "s3:PutObject",
        "s3:DeleteObject*",
        "s3:ListBucket",
        *["s3:GetObjectRetention"] * may_read,
    ]
    async with running_site(tmp_path) as other, served(other.cluster) as access:
        with S3Client(access) as s3:
            await blocking(
                lambda: s3.send_bytes("PUT", "/vault", b"", {}, {"x-amz-bucket-object-lock-enabled": "true"}).body()
            )
        key = await user(other.cluster, "backup", {"Effect": "Allow", "Action": actions, "Resource": "*"})
        monkeypatch.setattr("tests.api.cli.served.NO_KEYS", {})
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", key.access)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", key.secret)
        async with running_site(f"{access.endpoint}/vault") as site:
            await site.put("a")
            problem = (await scheduled_run(site)).not_removed
            assert not problem if may_read else "lacks the permission s3:GetObjectRetention" in problem


@pytest.mark.clients
async def test_in_a_locked_bucket_old_files_stay_locked_as_long_as_the_newest_run(tmp_path, monkeypatch):
    def lock_for(days):
        put_object_subresource(
            s3, "/vault", {"object-lock": ""}, write_configuration(BucketLock(DefaultRetention("COMPLIANCE", days)))
        )

    def ends_of(kind):
        listed = s3.get_xml("/vault", {"prefix": f"trilith-backup/{kind}"}).all("Contents")
        paths = [f"/vault/{one.value('Key')}" for one in listed]
        return {path: lock_from_headers(s3.call_for_headers("HEAD", path)).retention.until_ms for path in paths}

    with minio(tmp_path) as access, S3Client(access) as s3:
        monkeypatch.setattr("tests.api.cli.served.NO_KEYS", {})
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", access.access_key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", access.secret_key)
        s3.send_bytes("PUT", "/vault", b"", {}, {"x-amz-bucket-object-lock-enabled": "true"}).body()
        async with running_site(url := f"{access.endpoint}/vault") as site:
            for days, key in ((1, "a"), (40, "b"), (40, "c")):  # a longer default stands for the time that passes
                lock_for(days)
                await site.put(key)
                assert not (await scheduled_run(site, keep=1)).not_removed
                assert min((ends_of("packs") | ends_of("index")).values()) >= max(ends_of("runs").values())
            for kind in ("index", "runs"):
                put_object_subresource(s3, min(ends_of(kind)), {}, b"noise")
            assert (await scheduled_run(site, keep=1)).run.mended_files == 2
            flip(min(tmp_path.rglob("packs/*/*/xl.meta")), -100)  # on MinIO's drive
            added = await scheduled_run(site, keep=1)
            assert (added.run.mended_files, added.damaged_runs, added.not_removed) == (1, [], "")
            await site.command("backup", "verify", url, "--read")
