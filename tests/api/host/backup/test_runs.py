"""Full backups of a cluster in the test's process: runs, damage, removal, and the way back."""

import json
import shutil
from datetime import UTC, datetime
from itertools import count, pairwise

import pytest
import trio

from api.client.s3 import S3Client
from api.host.backup import add, catalog
from api.host.backup.destination import Destination
from api.host.backup.fill import RestoredChunks, restore_lost_chunks
from api.host.backup.locks import Lock
from api.host.backup.stores import FolderStore
from api.operator.admin.action import Admin, connect_to_cluster
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.store.store import Store
from cluster.errors import Refused, Unavailable
from cluster.identity import write_cluster_keys
from cluster.sealing import ClusterKeys, PreviousKey, Sealer
from metaraft.protocol.commands.backups import BackupSchedule, StartBackup
from metaraft.protocol.iam.commands import AddUser
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.chunks import ListChunks
from tests.api.cli.served import invoke
from tests.api.host.backup.site import blocking, body_of, flip, restored_site, running_site
from tests.api.served_cluster import served
from tests.api.whole_cluster import CLUSTER_KEY


async def ask(site, query):
    return await site.cluster.apps.meta.read(query, deadline=trio.current_time() + 60)


@pytest.mark.parametrize("disks", [1, pytest.param(2, marks=pytest.mark.exhaustive), 4])
async def test_replicas_and_stripes_come_back_on_any_number_of_disks(tmp_path, disks):
    large = bytes(range(251)) * 4300
    async with running_site(tmp_path) as site:
        await site.cluster.put("/buckets/coded", b'{"coded": "2+1"}', content_type="application/json")
        await site.put("a", "b")
        for path in ("/buckets/coded/objects/large", "/objects/large"):
            await site.cluster.put(path, large)
        await site.cluster.put("/buckets/coded/objects/only", large[1:])
        assert (await site.add()).run.sent_chunks == 4
    async with restored_site(tmp_path, chunkds=disks) as site:
        assert (await blocking(restore_lost_chunks, site.config, str(tmp_path))).chunks == 4
        await site.assert_readable("a", "b")
        assert (await site.cluster.get("/buckets/coded/objects/large")).body == large
        assert (await site.cluster.get("/buckets/coded/objects/only")).body == large[1:]
        assert len((await site.cluster.apps.nodes.space.read()).disks) == disks
        chunks = (await ask(site, ListChunks())).chunks
        assert sum(bool(chunk.fragments) for chunk in chunks) == 2
        assert all(len(chunk.holders) >= min(disks, 3) for chunk in chunks)
        assert await blocking(restore_lost_chunks, site.config, str(tmp_path)) == RestoredChunks()


@pytest.mark.parametrize("reports_positions", [True, False])
async def test_hard_drives_are_read_in_the_order_of_their_replicas(tmp_path, monkeypatch, reports_positions):
    def fail(*_):
        raise Unavailable("DiskError", "the drive has failed")

    def record_pack(self, chunks):
        chunks = [*chunks]
        packed.extend(data for _, data in chunks)
        write_pack(self, chunks)

    packed, write_pack, keys, large = [], catalog.ChunkCatalog.write_pack, "abcdefgh", bytes(range(251)) * 4300
    monkeypatch.setattr(catalog.ChunkCatalog, "write_pack", record_pack)
    async with running_site(tmp_path, chunkds=3) as site:
        for key in keys:
            await site.put(key)
            await site.cluster.wait_for_copies(key, 3)
        await site.cluster.put("/buckets/coded", b'{"coded": "2+1"}', content_type="application/json")
        await site.cluster.put("/buckets/coded/objects/large", large)
        monkeypatch.setattr(Store, "is_on_hard_drive", True)
        offsets = {compute_id_and_hashes(body_of(key))[0]: ord(key) for key in keys}
        locate = (lambda _, name: (0, offsets.get(name[1], 0))) if reports_positions else fail
        monkeypatch.setattr(Store, "_replica_position", locate)
        assert (await site.add()).run.sent_chunks == len(keys) + 1
    packed.remove(large)
    assert (packed if reports_positions else sorted(packed)) == [*map(body_of, keys)]


async def test_a_verification_fails_with_the_key_file_of_another_cluster(tmp_path):
    write_cluster_keys(wrong := tmp_path / "other.key", ClusterKeys(bytes(range(100, 132))))
    async with running_site(tmp_path) as site:
        await site.add()
        verify = "backup", "verify", tmp_path, "--read", "--cluster-key-file"
        for cluster in ((), ("--dir", site.base)):  # the running cluster's own key must not hide the mistake
            done = await blocking(invoke, *verify, wrong, *cluster, code=8)
            assert ("NoClusterKey" in done.stderr, "verified" in done.stdout) == (True, False)
            assert "verified" in (await blocking(invoke, *verify, site.base / "cluster.key", *cluster)).stdout
        key = AccessKey("ANNKEY", "ann", Sealer(CLUSTER_KEY).seal("secret", "ANNKEY"))
        await site.commit(AddUser(User("ann", "ann-id", "", ""), key))
        await site.command("backup", "add", file := tmp_path / "metadata.snapshot", "--metadata-only")
        verify = "backup", "verify", file, "--cluster-key-file"
        assert "decrypts no access key" in (await blocking(invoke, *verify, wrong, code=8)).stderr
        await blocking(invoke, *verify, site.base / "cluster.key")


async def test_later_runs_send_new_chunks_and_a_removal_frees_a_mostly_dead_pack(tmp_path):
    async with running_site(tmp_path) as site:
        await site.put(*"abcde")
        first = await site.add()
        await site.delete(*"abcd")
        await site.put("f")
        second = await site.add(keep=1)
        assert (first.is_key_new, second.is_key_new) == (True, False)
        assert (second.run.sent_chunks, second.removal.removed) == (1, [first.run.name])
        assert sum(file.stat().st_size for file in site.files("packs")) < 21_000
        await site.command("backup", "verify", tmp_path, "--read")
        assert second.run.name in (await site.command("backup", "list", tmp_path)).stdout
        await site.command("backup", "remove", tmp_path, second.run.name, code=1)  # not confirmed
        await site.command("backup", "remove", tmp_path, second.run.name, "--yes")
        assert site.files("") == site.files("passwords")
        assert not any(record.good for record in (await ask(site, ListBackups())).records)


@pytest.mark.exhaustive
async def test_a_lost_chunk_is_named_or_healed_and_the_last_whole_run_stays(tmp_path, monkeypatch):
    monkeypatch.setattr("api.host.admin.check.compare_counters", lambda _config: None)  # it starts a process
    async with running_site(tmp_path) as site:
        await site.put("saved")
        await site.add()
        await site.put("lost", "other")
        await site.lose("lost")
        await site.lose("saved")
        done = await site.command("backup", "add", tmp_path, "--keep=1", "--json", code=8)
        assert [one["key"] for one in json.loads(done.stdout)["run"]["lost"]["named"]] == ["lost"]
        assert len(site.files("runs")) == 2
        said = (await site.command("check", code=8)).stderr
        assert f"has 1 of 2 lost chunks; `trilith backup check --repair --from {tmp_path} --dir" in said
        done = await site.command("backup", "check", "--repair", "--from", tmp_path, code=8)
        assert "restored 1 chunk" in done.stderr
        await site.assert_readable("saved")


async def test_damage_is_named_before_anything_is_created_and_a_later_run_repairs_it(tmp_path):
    async with running_site(tmp_path / "backup") as site:
        await site.put("a")
        await site.add()
        key = f"--cluster-key-file={site.base}/cluster.key"
        for file in (*site.files("packs"), *site.files("states"), *site.files("runs")):
            intact, is_pack = file.read_bytes(), "packs" in file.parts
            for damage in (lambda one: flip(one, 40), lambda one: one.write_bytes(b"")):
                damage(file)
                done = await blocking(invoke, "backup", "restore", site.folder, tmp_path / "new", key, code=7)
                assert ("lost: default/a" if is_pack else file.name) in done.stderr
                assert [*tmp_path.iterdir()] == [site.folder]
            file.write_bytes(intact)
        flip(*site.files("index"), 40)
        assert "all objects can" in (await site.command("backup", "verify", site.folder, "--read", code=8)).stderr
        await site.command("backup", "remove", site.folder)
        flip(*site.files("packs"))
        await site.command("backup", "verify", site.folder)
        await site.command("backup", "verify", site.folder, "--read", code=8)
        assert (await site.add(read=True)).run.sent_chunks == 1
        await site.command("backup", "verify", site.folder, "--read")


async def test_nothing_is_freed_beside_another_use_or_with_an_unreadable_run(tmp_path):
    async with running_site(tmp_path) as site:
        await site.put("a")
        first = (await site.add()).run.name
        await site.delete("a")
        with Lock(FolderStore(tmp_path / "trilith-backup"), exclusive=False).held():
            assert "is using the destination" in (await site.add(keep=1)).not_removed
        flip(tmp_path / "trilith-backup" / "runs" / first)
        await site.command("backup", "remove", tmp_path, code=7)
        await site.command("backup", "list", tmp_path, code=8)
        assert site.files("packs")
        await site.command("backup", "remove", tmp_path, first, "--yes")
        assert not site.files("packs")


async def test_a_run_that_has_lost_its_hold_writes_no_manifest(tmp_path, monkeypatch):
    async with running_site(tmp_path) as site:

        async def replace_run():
            command = StartBackup(str(tmp_path), "other", True)
            await site.cluster.apps.meta.commit(command, deadline=trio.current_time() + 60)
            return []

        monkeypatch.setattr(Destination, "write_metadata", lambda *_: trio.from_thread.run(replace_run))
        with pytest.raises(Refused, match="has replaced"):
            await site.add()
        assert not site.files("runs")


async def test_a_run_keeps_no_hash_list_of_the_chunks_that_it_has_read(tmp_path):
    async with running_site(tmp_path) as site, connect_to_cluster(site.config) as (meta, nodes):
        await site.put("a")
        [chunk] = (await ask(site, ListChunks())).chunks
        assert await add.read_chunk_from_any_disk(Admin(site.config, meta, nodes), [chunk]) == body_of("a")
        assert not any(node._hash_lists.get(chunk.chunk_id) for node in nodes.up())


class Killed(BaseException):
    pass


@pytest.mark.exhaustive
async def test_a_run_and_its_removal_that_end_at_any_change_leave_whole_runs_and_can_be_repeated(tmp_path, monkeypatch):
    def mortal(method, changes, last):
        def call(store, name, *arguments, **options):
            if not name.startswith("locks/") and next(changes) >= last:  # a dead process's lock has ended too
                raise Killed
            return method(store, name, *arguments, **options)

        return call

    monkeypatch.setattr(catalog, "PACK_CHUNKS_MAX", 4)
    async with running_site(tmp_path / "backup") as site:
        await site.put(*"abcdefghijklmnop")
        await site.add()
        await site.delete(*"bcdefghijklmnop")
        await site.put(*"uvwxyz")
        shutil.copytree(site.folder, tmp_path / "before")
        for last in count():
            with monkeypatch.context() as patch:
                changes = count()
                for name in ("write", "delete"):
                    patch.setattr(FolderStore, name, mortal(getattr(FolderStore, name), changes, last))
                try:
                    await site.add(keep=1)
                    break
                except Killed:
                    assert site.files("runs")
            for run in site.files("runs"):
                await site.command("backup", "verify", site.folder, "--read", "--run", run.name)
            again = await site.add(keep=1)
            assert last < 2 or again.run.sent_chunks == 0
            await site.command("backup", "verify", site.folder, "--read")
            assert sum(file.stat().st_size for file in site.files("packs")) < 71_000
            assert len(site.files("states")) == 2
            shutil.rmtree(site.folder)
            shutil.copytree(tmp_path / "before", site.folder)
        assert last > 12


async def test_a_bucket_gets_only_encrypted_files_and_the_newest_key_opens_all_runs(tmp_path, monkeypatch):
    async with running_site(tmp_path) as other, served(other.cluster) as access:
        monkeypatch.setattr("tests.api.cli.served.NO_KEYS", {})
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", access.access_key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", access.secret_key)
        url, newer = f"{access.endpoint}/default/a b", bytes(32)
        async with running_site(url) as site:
            await site.put("a")
            await site.add()
            write_cluster_keys(site.base / "cluster.key", ClusterKeys(newer))
            assert "NoClusterKey" in (await site.command("backup", "add", url, code=1)).stderr
            rotated = ClusterKeys(newer, None, (PreviousKey(CLUSTER_KEY, datetime(2020, 1, 1, tzinfo=UTC)),))
            write_cluster_keys(site.base / "cluster.key", rotated)
            await site.command("cluster-key", "remove")
            shutil.copy(site.base / "cluster.key", tmp_path)
        assert CLUSTER_KEY.hex() not in (tmp_path / "cluster.key").read_text()
        await blocking(invoke, "backup", "verify", url, "--read", "--cluster-key-file", tmp_path / "cluster.key")

        def stored():
            with S3Client(access) as client:
                keys = [one.value("Key").replace(" ", "%20") for one in client.get_xml("/default", {}).all("Contents")]
                return [client.call("GET", f"/default/{key}").body() for key in keys]

        files = await blocking(stored)
        assert len(files) == 11
        for secret in (body_of("a")[:20], b"test-cluster", CLUSTER_KEY, newer):
            assert not any(secret in file for file in files)


async def test_a_run_contains_the_schedule_that_it_sets_and_a_failed_run_sets_none(tmp_path, monkeypatch):
    def fail(*_):
        raise Refused("BadDestination", "it is gone")

    async with running_site(tmp_path) as site:
        for before, schedule in pairwise((None, BackupSchedule(3600), BackupSchedule(7200, 3))):
            with monkeypatch.context() as patch:
                patch.setattr(Destination, "write_run_manifest", fail)
                with pytest.raises(Refused, match="it is gone"):
                    await site.add(schedule=schedule)
            assert ((record := await site.record()).schedule, record.failures) == (before, 1)
            await site.add(schedule=schedule)
    async with restored_site(tmp_path) as site:
        assert (await site.record()).schedule == schedule


async def test_a_backup_with_little_memory_reads_a_pack_in_spans(tmp_path, monkeypatch):
    def record_fetch(destination, name, *span, fetch=Destination.fetch_file_range):
        fetched.append(len(data := fetch(destination, name, *span)) * name.startswith("packs/"))
        return data

    fetched = []
    monkeypatch.setattr(catalog, "pack_concurrency", lambda: 1)
    monkeypatch.setattr(catalog, "_SMALL_SPAN_BYTES", 25_000)
    monkeypatch.setattr(Destination, "fetch_file_range", record_fetch)
    async with running_site(tmp_path) as site:
        await site.put(*"abcdefg")
        await site.add()
        flip(*site.files("packs"), 35_000)
        assert (await site.add()).run.sent_chunks == 1
        await site.command("backup", "verify", tmp_path, "--read")
    assert 20_000 < max(fetched) <= 25_000
