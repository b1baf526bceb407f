"""Saving from running members: the file has all acknowledged writes, or there is no file."""

import contextlib
import errno
import fcntl
import os
import resource
import shutil
import sys
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest
import trio

from cluster.config import Config, parse_address
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.limits import KIB, Timings
from cluster.rpc.server import TransferPool
from metaraft.backup import backup_stream
from metaraft.backup import save as save_module
from metaraft.backup.backup_file import FOOTER_BYTES, Manifest, verify_backup_file
from metaraft.backup.save import ProgressListener, download_snapshot, save_backup
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.messages import SERVICE
from metaraft.protocol.model import Inline, Replicated
from metaraft.rows.schema import Kind, bucket_key
from metaraft.snapshot.copier import DatabaseCopy
from metaraft.snapshot.snapshot_file import SnapshotInfo, open_snapshot
from tests.long_timeouts import LONG_TIMEOUTS
from tests.metaraft.cluster import Members, cluster_folder, equal_rows, identity, members_of, running_members, soon
from tests.polling import TIMEOUT_S, until


class Usage(NamedTuple):
    """The result of `shutil.disk_usage`."""

    total: int
    used: int
    free: int


class Heard(ProgressListener):
    """Records the progress."""

    def __init__(self) -> None:
        self.steps: list[str] = []
        self.bytes = 0
        self.passed: list[tuple[str, str]] = []

    def begin_step(self, what: str, total: int | None) -> None:
        self.steps.append(what)

    def add_progress(self, count: int) -> None:
        self.bytes += count

    def report_skipped_member(self, member: str, error: TrilithError) -> None:
        self.passed.append((member, error.code))


@pytest.fixture(autouse=True)
def long_status_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """A save has its own clock, and leaves out the members whose status is late."""
    monkeypatch.setattr("metaraft.protocol.client.STATUS_TIMEOUT_S", TIMEOUT_S)


@pytest.fixture
def endless_first_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first snapshot ends only if it is stopped."""
    write, waits = DatabaseCopy.write_to_file, [trio.sleep_forever]

    async def write_late(copy, file):
        if waits and copy.purpose == "a backup":
            await waits.pop()()
        return await write(copy, file)

    monkeypatch.setattr(DatabaseCopy, "write_to_file", write_late)


async def saved(
    members: Members,
    file: Path,
    *,
    replace: bool = False,
    heard: ProgressListener | None = None,
    deadline_s: float = TIMEOUT_S,
) -> Manifest:
    """Save as the command does, in a trio run of its own."""
    timings = msgspec.structs.replace(members.config.timings, metadata_deadline_s=deadline_s, connect_s=TIMEOUT_S)
    config = msgspec.structs.replace(members.config, timings=timings)
    work = partial(save_backup, config, identity(config, "operator"), file, replace=replace, watcher=heard or Heard())
    return await trio.to_thread.run_sync(work)


def pool_of(config: Config) -> TransferPool:
    """Connections for a transfer with the first member."""
    dial = parse_address(config.member[0].listen, config.base)
    return TransferPool(dial, "meta-1", SERVICE, identity(config, "operator"), config.limits, config.timings)


def put(number: int) -> PutObject:
    """A small object."""
    return PutObject("b", 1, f"k{number:05}", 4, "e", "t", Inline(b"data"))


def names_in(folder: Path) -> list[str]:
    """Names in a folder."""
    return sorted(os.listdir(folder))


def keys_in(file: Path) -> set[str]:
    """Keys of the objects in a snapshot file."""
    head = bucket_key(1, 1, Kind.VERSION)
    with open_snapshot(file) as txn:
        return {key[len(head) : -9].decode() for key, _ in txn.cursor() if key.startswith(head)}


async def fill(client: MetaClient, count: int) -> None:
    await client.commit(CreateBucket("b", "o", Replicated(3)), deadline=soon())
    for number in range(count):
        await client.commit(put(number), deadline=soon())


@pytest.mark.exhaustive
async def test_all_writes_acknowledged_before_the_save_are_in_it_while_writes_go_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(save_module, "FOLLOWERS_ONLY_S", TIMEOUT_S)
    monkeypatch.setattr(save_module, "CATCH_UP_TIMEOUT_S", TIMEOUT_S)
    with cluster_folder() as config:
        async with members_of(config) as (members, client), trio.open_nursery() as nursery:
            await fill(client, 20)
            acknowledged: list[str] = []

            async def write() -> None:
                for number in range(20, 100_000):
                    await client.commit(put(number), deadline=soon())
                    acknowledged.append(f"k{number:05}")

            nursery.start_soon(write)
            for number in range(5):
                before = set(acknowledged)
                heard = Heard()
                file = tmp_path / str(number)
                manifest = await saved(members, file, heard=heard)
                assert verify_backup_file(file)[0] == manifest
                assert keys_in(file) >= before | {f"k{number:05}" for number in range(20)}
                assert manifest.cluster_id == config.cluster_id
                leader = f"meta-{client.leader}"
                assert f"downloading from {leader}" not in heard.steps
                assert heard.bytes >= 2 * manifest.size
                assert heard.passed == []
                assert file.stat().st_mode & 0o777 == 0o600
            assert acknowledged
            nursery.cancel_scope.cancel()
        assert names_in(tmp_path) == ["0", "1", "2", "3", "4"]
        for member in config.member:
            assert names_in(config.path(member.directory)) == ["journal", "store"]


async def test_a_snapshot_has_the_members_rows(tmp_path: Path) -> None:
    async with running_members(members=1) as (members, client):
        await fill(client, 3)
        manifest = await saved(members, tmp_path / "file")
        (status,) = await client.status()
        assert (manifest.set_hash, manifest.index) == (status.set_hash, status.applied)
        assert (manifest.term, manifest.revision) == (status.term, status.revision)


async def test_an_existing_file_stays_unless_it_is_to_be_replaced(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("mine")
    async with running_members(members=1) as (members, client):
        await fill(client, 1)
        with pytest.raises(Refused, match="use --force to replace it") as caught:
            await saved(members, tmp_path / "file")
        assert caught.value.code == "FileExists"
        assert (tmp_path / "file").read_text() == "mine"
        manifest = await saved(members, tmp_path / "file", replace=True)
        assert verify_backup_file(tmp_path / "file")[0] == manifest


async def test_without_a_majority_nothing_is_saved(tmp_path: Path) -> None:
    async with running_members() as (members, client):
        await fill(client, 1)
        await members.stop(1, 2)
        with pytest.raises(Unavailable):
            await saved(members, tmp_path / "file", deadline_s=0.5)
        assert names_in(tmp_path) == []
        await members.start(1)
        manifest = await saved(members, tmp_path / "file")
        assert verify_backup_file(tmp_path / "file")[0] == manifest


async def test_after_a_corrupt_transfer_another_member_is_tried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Flip a bit in the first member's snapshot in transfer. The members' journals are read unchanged."""
    real, sent = os.pread, []

    def flipping(descriptor: int, size: int, offset: int) -> bytes:
        data = real(descriptor, size, offset)
        if f"{backup_stream.BACKUP_FILE} (deleted)" not in os.readlink(f"/proc/self/fd/{descriptor}"):
            return data
        sent.append(offset)
        return data if len(sent) > 1 else bytes([data[0] ^ 1]) + data[1:]

    async with running_members() as (members, client):
        await fill(client, 1)
        monkeypatch.setattr(os, "pread", flipping)
        heard = Heard()
        manifest = await saved(members, tmp_path / "file", heard=heard)
        assert verify_backup_file(tmp_path / "file")[0] == manifest
        assert [code for _, code in heard.passed] == ["CopyDamaged"]


async def test_a_corrupt_member_is_skipped_and_a_cluster_of_one_has_no_snapshot(tmp_path: Path) -> None:
    async with running_members(members=1) as (members, client):
        await fill(client, 50)
        await until(client.status, equal_rows)
        store = members.running[1].store
        txn, rows = store._tracker.begin(store._set_hash)
        key, value = next((bytes(key), bytes(value)) for key, value in txn.cursor() if key[0] == Kind.VERSION)
        rows.put(key, b"changed")  # tells the tracker which pages change
        txn.put(key, value[:-1] + bytes([value[-1] ^ 1]))  # one bit of a row
        store._tracker.confirm(rows, commits=True)
        store._tracker.commit(txn)  # the pages match their checksums, so only a read of this row fails
        assert await store.read(lambda other: other.get(key + b"x")) is None
        with pytest.raises(Corrupt, match="is not what its checksum says"):
            await saved(members, tmp_path / "file")
        assert names_in(tmp_path) == []


@pytest.mark.exhaustive
async def test_a_full_disk_leaves_no_partial_file(tmp_path: Path) -> None:
    """No file of this process may be longer than the limit, as on a full disk (setrlimit(2), RLIMIT_FSIZE)."""
    async with running_members(members=1, timings=Timings(**LONG_TIMEOUTS)) as (members, client):
        await fill(client, 1)
        with pytest.raises(OSError, match="No such file"):
            await saved(members, tmp_path / "nowhere" / "file")
        (tmp_path / "kept").write_text("kept")
        for name in ("file", "kept"):
            command = [sys.executable, "-P", "-m", "api.cli.main", "backup", "add", str(tmp_path / name)]
            done = await trio.run_process(
                [*command, "--metadata-only", "--force", "--dir", members.config.base],
                capture_stderr=True,
                check=False,
                preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (8000, 8000)),
            )
            assert done.returncode == CommandExit.REFUSED
            assert b"File too large" in done.stderr
        assert names_in(tmp_path) == ["kept"]
        assert (tmp_path / "kept").read_bytes() == b"kept"


async def test_a_member_with_a_full_disk_refuses_and_another_one_is_tried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write, errors = DatabaseCopy.write_to_file, [OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))]

    async def fail_once(copy, file):
        if errors:
            raise errors.pop()
        return await write(copy, file)

    monkeypatch.setattr(DatabaseCopy, "write_to_file", fail_once)
    async with running_members() as (members, client):
        await fill(client, 1)
        heard = Heard()
        manifest = await saved(members, tmp_path / "file", heard=heard)
        assert verify_backup_file(tmp_path / "file")[0] == manifest
        assert [code for _, code in heard.passed] == ["CopyFailed"]


async def test_a_refusing_member_is_skipped_and_the_last_error_is_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_members() as (members, client):
        await fill(client, 1)
        names = [f"meta-{slot}" for slot in (1, 2, 3)]
        refusing = set(names)
        real = save_module.download_snapshot

        async def fetching(pool: TransferPool, name: str, *arguments: Any) -> SnapshotInfo:
            if name in refusing:
                await trio.lowlevel.checkpoint()
                raise Refused("SomethingNew", "a newer program refuses this")
            return await real(pool, name, *arguments)

        monkeypatch.setattr(save_module, "download_snapshot", fetching)
        heard = Heard()
        with pytest.raises(Refused, match="a newer program"):
            await saved(members, tmp_path / "file", heard=heard)
        assert sorted(heard.passed) == [(name, "SomethingNew") for name in names]
        assert names_in(tmp_path) == []
        refusing -= {"meta-2"}
        assert await saved(members, tmp_path / "file") == verify_backup_file(tmp_path / "file")[0]


def test_what_an_earlier_attempt_has_written_counts_as_free_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = 40 * KIB
    (tmp_path / "file").write_bytes(b"x" * written)
    monkeypatch.setattr(shutil, "disk_usage", lambda _where: Usage(1 << 30, 1 << 30, 0))
    descriptor = os.open(tmp_path / "file", os.O_RDWR)
    try:
        save_module._require_free_space(descriptor, written - FOOTER_BYTES)
        with pytest.raises(Refused, match="has space for") as refused:
            save_module._require_free_space(descriptor, written)
        assert refused.value.code == "NoRoom"
    finally:
        os.close(descriptor)


async def test_a_second_save_to_the_same_file_is_refused(tmp_path: Path) -> None:
    async with running_members(members=1) as (members, client):
        await fill(client, 1)
        results: list[object] = []

        async def try_it() -> None:
            try:
                results.append(await saved(members, tmp_path / "file"))
            except Refused as error:
                results.append(error.code)

        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(try_it)
        assert len([done for done in results if isinstance(done, Manifest)]) == 1
        assert next(done for done in results if isinstance(done, str)) in ("SaveUnderWay", "FileExists")
        assert verify_backup_file(tmp_path / "file")


def test_a_snapshot_that_was_just_completed_is_not_overwritten_as_a_partial_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another save gives its file the name between this one's open and lock."""
    file, partial = tmp_path / "file", tmp_path / "file.partial"
    partial.write_text("whole")
    real = fcntl.flock

    def late(descriptor: int, how: int) -> None:
        if not file.exists():
            partial.rename(file)
        real(descriptor, how)

    monkeypatch.setattr(fcntl, "flock", late)
    with save_module._open_partial_backup_file(partial) as descriptor:
        os.ftruncate(descriptor, 0)
        assert file.read_text() == "whole"
    assert names_in(tmp_path) == ["file"]


def test_a_completed_save_does_not_remove_the_partial_file_of_another(tmp_path: Path) -> None:
    file, partial = tmp_path / "file", tmp_path / "file.partial"
    with contextlib.ExitStack() as other:
        with save_module._open_partial_backup_file(partial):
            with pytest.raises(Refused) as refused, save_module._open_partial_backup_file(partial):
                pass
            assert refused.value.code == "SaveUnderWay"
            partial.rename(file)
            other.enter_context(save_module._open_partial_backup_file(partial))
        assert names_in(tmp_path) == ["file", "file.partial"]
    assert names_in(tmp_path) == ["file"]


@pytest.mark.exhaustive
@pytest.mark.usefixtures("endless_first_snapshot")
async def test_a_client_that_disconnects_stops_the_snapshot(tmp_path: Path) -> None:
    with cluster_folder(members=1) as config:
        async with members_of(config) as (members, client):
            await fill(client, 1)
            folder = config.path(config.member[0].directory)
            with (tmp_path / "file").open("wb") as target:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(download_snapshot, pool_of(config), "meta-1", 0, target.fileno(), Heard())
                    await until(lambda: backup_stream.BACKUP_FILE in names_in(folder))
                    assert nursery.child_tasks, "the transfer is in progress"
                    nursery.cancel_scope.cancel()
            assert names_in(folder) == [backup_stream.BACKUP_FILE, "journal", "store"]
            await until(lambda: names_in(folder), lambda names: names == ["journal", "store"])
            assert await saved(members, tmp_path / "next") == verify_backup_file(tmp_path / "next")[0]


@pytest.mark.usefixtures("endless_first_snapshot")
async def test_a_member_that_disconnects_during_the_transfer_is_skipped(tmp_path: Path) -> None:
    async with running_members() as (members, client):
        await fill(client, 1)
        heard = Heard()
        done: list[Manifest] = []

        async def try_it() -> None:
            done.append(await saved(members, tmp_path / "file", heard=heard))

        def copying() -> list[int]:
            folders = {member.slot: members.config.path(member.directory) for member in members.config.member}
            return [slot for slot, folder in folders.items() if backup_stream.BACKUP_FILE in names_in(folder)]

        async with trio.open_nursery() as nursery:
            nursery.start_soon(try_it)
            (slot,) = await until(copying)
            await members.stop(slot)
        assert [member for member, _ in heard.passed] == [f"meta-{slot}"]
        assert done == [verify_backup_file(tmp_path / "file")[0]]


@pytest.mark.usefixtures("endless_first_snapshot")
async def test_a_member_creates_one_backup_at_a_time(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(backup_stream, "PROGRESS_S", 0.01)  # a report notices that the client has left
    with cluster_folder(members=1) as config:
        async with members_of(config) as (members, client):
            await fill(client, 1)
            copy = config.path(config.member[0].directory) / backup_stream.BACKUP_FILE
            with (tmp_path / "file").open("wb") as target:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(download_snapshot, pool_of(config), "meta-1", 0, target.fileno(), Heard())
                    await until(copy.exists)
                    with pytest.raises(Unavailable, match="is creating another"):
                        await download_snapshot(pool_of(config), "meta-1", 0, target.fileno(), Heard())
                    nursery.cancel_scope.cancel()
            await until(lambda: not copy.exists())
            assert await saved(members, tmp_path / "next") == verify_backup_file(tmp_path / "next")[0]


async def test_the_index_covers_all_acknowledged_writes_and_only_a_leader_returns_it() -> None:
    async with running_members() as (members, client):
        await fill(client, 5)
        index = await client.read_index(deadline=soon())
        assert index >= 6
        found = await until(client.status, equal_rows)
        assert all(status.applied >= index for status in found)
        await members.stop(1, 2)
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await client.read_index(deadline=trio.current_time() + 2)
