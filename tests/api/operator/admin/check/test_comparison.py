"""The comparison of a running cluster: replicas, orphans, affected objects, and the deletion of lost ones."""

import math
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import msgspec
import pytest
import trio

from api.core.data import layout
from api.operator.admin.check.comparison import AffectedObject, MetadataDiskComparison, Report
from api.operator.admin.check.lost import apply_deletion, plan_lost_object_deletion
from api.operator.admin.check.orphans import OVERDUE_SWEEP_INTERVALS, Orphans, OrphanSearchProgress, find_old_orphans
from api.operator.admin.check.replicas import ChunkFault, ReplicaCheck
from api.operator.admin.check.text import describe_report
from api.steward.orphans import SWEEP_INTERVAL_HORIZONS
from chunkd.protocol.chunk_format import DATA_OFFSET
from chunkd.protocol.client import ChunkClient
from cluster.errors import Refused, Unavailable
from cluster.limits import BLOCK_BYTES
from metaraft.protocol.check import ChunkRefcountMismatch, NamedKeyFindings, UsageMismatch, WrongCounters
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot
from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.chunks import (
    Ack,
    AddHolders,
    DropHolder,
    DropSurplusReplicas,
    StoredChunk,
    SurplusReplica,
)
from metaraft.protocol.commands.disks import ChangeDisk, RegisterDisk
from metaraft.protocol.commands.locks import SetBucketLock, SetLegalHold
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import Replicated, UnderReplicated, Usage
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.protocol.queries.chunks import GetHolders, GetSpace, SpaceFound
from tests.api.local_operations import LocalOperations, running_operations
from tests.api.operator.admin.check.printed import print_report
from tests.api.operator.admin.local_admin import admin_of, chunk_of, compare, files_of
from tests.api.steward.local_steward import delete, once, rows, settled, stop_daemon, stored
from tests.seeded import random_bytes

COPIES = Replicated(3)


async def lose(o: LocalOperations, key: str) -> str:
    """Delete all replicas of an object's chunk; returns its id."""
    chunk = await chunk_of(o, key)
    for file in files_of(o, chunk):
        file.unlink()
    return chunk


async def old_orphans(o, node, timings):
    searched = OrphanSearchProgress(Orphans(node.name))
    await find_old_orphans(admin_of(o).meta, node, timings, 1, searched, lambda _: None)
    return searched.found


def under_replicated(o: LocalOperations) -> UnderReplicated | None:
    """The number that the status shows."""
    found = o.meta.state.ask(GetSpace())
    assert isinstance(found, SpaceFound)
    return found.space.under_replicated


def on_query(o: LocalOperations, do: Callable[[], object]) -> None:
    """Do something before each look at differences."""

    async def hook(call: object) -> None:
        await trio.lowlevel.checkpoint()
        if isinstance(call, GetHolders):
            do()

    o.meta.before = hook


async def test_each_chunk_is_named_with_the_daemons_that_lack_it(o: LocalOperations) -> None:
    for key in ("fine", "missing", "corrupt", "lost", "few"):
        await stored(o, key)
    assert (await compare(o)).report == Report(chunks=5)
    names = [client.name for client in o.disks.clients]
    missing, corrupt, few = [await chunk_of(o, key) for key in ("missing", "corrupt", "few")]
    files_of(o, missing)[1].unlink()
    o.disks.flip(2, bytes.fromhex(corrupt), 0)
    deadline = trio.current_time() + 10
    assert await o.disks.clients[2].report_corrupt_replica(bytes.fromhex(corrupt), deadline=deadline) == "bad"
    lost = await lose(o, "lost")
    disk = o.disks.clients[0].disk_id
    await o.meta.commit(DropHolder(COPIES, bytes.fromhex(few), disk), deadline=deadline)
    report = (await compare(o)).report
    assert sorted(report.faults, key=lambda fault: fault.chunk_id) == sorted(
        [
            ChunkFault(missing, 2, 3, missing=(names[1],)),
            ChunkFault(corrupt, 2, 3, corrupt=(names[2],)),
            ChunkFault(lost, 0, 3, missing=tuple(names), lost=True),
            ChunkFault(few, 2, 3, unregistered=(names[0],)),
        ],
        key=lambda fault: fault.chunk_id,
    )
    assert [(one.key, one.lost, one.chunk_ids) for one in report.objects] == [
        ("corrupt", 0, (corrupt,)),
        ("few", 0, (few,)),
        ("lost", 1, (lost,)),
        ("missing", 0, (missing,)),
    ]
    assert (report.faulty, report.lost, report.objects_lost, report.has_no_differences) == (4, 1, 1, False)
    found = under_replicated(o)
    assert found is not None
    assert (found.chunks, found.lost) == (4, 1)
    report = (await compare(o, repair=True)).report
    assert (report.made, report.added, [one.key for one in report.objects]) == (2, 1, ["lost"])


async def test_chunks_with_two_replicas_on_one_host_are_named_with_the_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        await stored(o, "crowded")
        [holders] = (await o.find("crowded")).holders.values()
        first, second, _ = [client for client in o.disks.clients if client.disk_id in holders]
        monkeypatch.setattr(
            layout, "routable_host_of", lambda place: str(first.address if place == second.address else place)
        )
        await o.meta.commit(ChangeDisk(second.disk_id, zone="own"), deadline=trio.current_time() + 10)
        report = (await compare(o, repair=True)).report
        chunk = await chunk_of(o, "crowded")
        assert report.faults == [ChunkFault(chunk, 3, 3, crowded=(first.name, second.name), shared="host")]
        assert (report.crowded, report.faulty, report.has_no_differences, under_replicated(o)) == (1, 0, False, None)
        capsys.readouterr()
        print_report(report, "/srv/t")
        named, remedy, *_, summary = capsys.readouterr().out.splitlines()
        assert named.endswith(
            f"{chunk} has 3 of 3 replicas: the same host stores the replicas on {first.name}, {second.name}"
        )
        assert f" disk set {second.name} --zone {first.zone} --dir /srv/t`" in remedy
        assert summary.startswith("1 chunk: 1 with several replicas on one host or drive; 1 object ")


async def test_a_difference_that_ends_meanwhile_is_none(o: LocalOperations) -> None:
    await stored(o, "late")
    file = files_of(o, await chunk_of(o, "late"))[0]
    data = file.read_bytes()
    file.unlink()
    on_query(o, lambda: file.write_bytes(data))
    assert (await compare(o)).report == Report(chunks=1)
    assert under_replicated(o) is None


async def test_a_chunk_of_deleted_versions_only_is_no_difference(o: LocalOperations) -> None:
    await stored(o, "gone")
    await lose(o, "gone")
    await delete(o, "gone")
    report = (await compare(o)).report
    assert report.has_no_differences
    assert under_replicated(o) is None


async def test_a_daemon_that_does_not_respond_is_named_and_no_difference(o: LocalOperations) -> None:
    await stored(o, "k")
    await stop_daemon(o, 1)
    report = (await compare(o)).report
    assert (report.silent, report.has_no_differences, report.is_complete) == ([o.disks.clients[1].name], True, False)
    check = ReplicaCheck(admin_of(o))
    await check.read_space()
    await stop_daemon(o, 2)  # after the check began
    assert await check.run() == {}
    assert check.silent == {client.name for client in o.disks.clients[1:]}


async def test_a_repair_and_its_report_take_one_scan(o: LocalOperations) -> None:
    await stored(o, "k")
    file, admin = files_of(o, await chunk_of(o, "k"))[0], admin_of(o)
    file.unlink()
    assert (await MetadataDiskComparison(admin, WrongCounters()).run(repair=True)).report == Report(chunks=1, made=1)
    assert (admin.progress.counts, file.exists()) == ([0, 1, 1, 1, 1], True)  # one page of rows, and of each disk


async def test_only_old_orphans_are_counted(o: LocalOperations) -> None:
    await stored(o, "k")
    o.disks.chunk_file(1, b"o" * 32).write_bytes(bytes(100))
    timings, node = o.disks.config.timings, o.disks.clients[1]
    assert await old_orphans(o, node, timings) == Orphans(node.name)
    (file,) = await node.replica_files([b"o" * 32], deadline=trio.current_time() + 10)
    assert file is not None
    assert file.age_s < 60
    at_once = msgspec.structs.replace(timings, horizon_s=-1 / SWEEP_INTERVAL_HORIZONS / OVERDUE_SWEEP_INTERVALS)
    assert await old_orphans(o, node, at_once) == Orphans(node.name, 1, DATA_OFFSET + 100, [(b"o" * 32).hex()])


async def test_a_surplus_replica_is_no_orphan(o: LocalOperations) -> None:
    await stored(o, "k")
    node = o.disks.clients[1]
    drop = DropHolder(COPIES, bytes.fromhex(await chunk_of(o, "k")), node.disk_id)
    await o.meta.commit(drop, deadline=trio.current_time() + 10)
    at_once = msgspec.structs.replace(
        o.disks.config.timings, horizon_s=-1 / SWEEP_INTERVAL_HORIZONS / OVERDUE_SWEEP_INTERVALS
    )
    assert await old_orphans(o, node, at_once) == Orphans(node.name)


def test_a_report_says_if_it_has_left_out_the_orphans():
    lines = [*describe_report(Report(orphans_compared=False), "data")]
    assert [line for line in lines if line not in describe_report(Report(), "data")] == [
        "the search for orphans was skipped, because the steward has just created or moved replicas, or is paused"
    ]


async def with_excess_holder(o: LocalOperations) -> tuple[str, ChunkClient]:
    """Store a chunk whose row names a fourth disk, which does not have it; its id, and that disk."""
    await stored(o, "k")
    chunk = await chunk_of(o, "k")
    other = next(client for client in o.disks.clients if client.disk_id not in rows(o)[chunk].holders)
    await add_holder(o, chunk, other)
    return chunk, other


async def add_holder(o: LocalOperations, chunk: str, disk: ChunkClient) -> None:
    """Add a disk to the row of a chunk."""
    stored_chunk = StoredChunk(bytes.fromhex(chunk), rows(o)[chunk].size, (Ack(disk.disk_id, 10**6),))
    await o.meta.commit(AddHolders(COPIES, (stored_chunk,)), deadline=trio.current_time() + 10)


async def test_a_repair_removes_the_right_disk_if_the_metadata_names_the_daemons_otherwise(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        chunk, other = await with_excess_holder(o)
        (fault,) = (await compare(o)).report.faults
        assert (fault.good, fault.missing) == (3, (other.name,))
        disks = {disk.disk_id: disk for disk in o.meta.state.ask(GetSpace()).space.disks}
        good = set(rows(o)[chunk].holders) - {other.disk_id}
        one = disks[min(good)]
        for disk, node in ((one, other.name), (disks[other.disk_id], one.node)):
            await o.meta.commit(RegisterDisk(msgspec.structs.replace(disk, node=node)), deadline=math.inf)
        assert (await compare(o, repair=True)).report.has_no_differences
        assert set(rows(o)[chunk].holders) == good


async def test_a_repair_leaves_a_row_alone_that_the_steward_has_changed_meanwhile(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        chunk, other = await with_excess_holder(o)
        chunk_id = bytes.fromhex(chunk)
        first, *kept = rows(o)[chunk].holders
        source = next(client for client in o.disks.clients if client.disk_id == first)

        async def move() -> None:
            """Make the missing replica, and drop another one."""
            await other.copy_from(chunk_id, source, 10**6, deadline=trio.current_time() + 10)
            surplus = SurplusReplica(chunk_id, first, tuple(kept))
            await o.meta.commit(DropSurplusReplicas(COPIES, (surplus,)), deadline=math.inf)

        o.meta.before = once(DropSurplusReplicas | DropHolder, move)
        assert (await compare(o, repair=True)).report.has_no_differences
        assert set(rows(o)[chunk].holders) == {*kept}


async def test_a_repair_keeps_a_corrupt_replica_while_no_other_is_verified(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        data = await stored(o, "k", random_bytes(4 * BLOCK_BYTES))
        chunk = bytes.fromhex(await chunk_of(o, "k"))
        holders = rows(o)[chunk.hex()].holders
        number, other = next((n, disk) for n, disk in enumerate(o.disks.clients) if disk.disk_id not in holders)
        source = next(client for client in o.disks.clients if client.disk_id in holders)
        await other.copy_from(chunk, source, 10**6, deadline=trio.current_time() + 10)
        await add_holder(o, chunk.hex(), other)
        for corrupt in range(4):
            o.disks.flip(corrupt, chunk, (corrupt == number) * BLOCK_BYTES)
        assert await other.report_corrupt_replica(chunk, deadline=trio.current_time() + 10) == "bad"
        await compare(o, repair=True)  # the others count as good until they are read
        assert other.disk_id in rows(o)[chunk.hex()].holders
        assert await o.get("k") == data


async def test_wrong_counters_are_traced_to_objects(o: LocalOperations) -> None:
    await stored(o, "k")
    counters = WrongCounters(1, [ChunkRefcountMismatch(COPIES, await chunk_of(o, "k"), 1, 2)])
    report = (await compare(o, counters)).report
    assert [(one.key, one.chunks, one.lost) for one in report.objects] == [("k", 1, 0)]
    assert (report.faulty, report.has_no_differences) == (0, False)


# ---- lost objects


async def accept(
    o: LocalOperations, comparison: MetadataDiskComparison, locked: dict[str, str] | None = None
) -> list[AffectedObject]:
    """Delete what the comparison has named as lost. `locked` gets the reason for each key that stays."""
    deleted: list[AffectedObject] = []

    def on_locked(one: AffectedObject, reason: str) -> None:
        locked[one.key] = reason

    await apply_deletion(admin_of(o), plan_lost_object_deletion(comparison), deleted.append, on_locked)
    return deleted


async def test_a_lost_version_under_lock_stays_and_does_not_stop_the_others(o: LocalOperations) -> None:
    for setting in (SetVersioning("bucket", "enabled"), SetBucketLock("bucket", BucketLock())):
        await o.meta.commit(setting, deadline=trio.current_time() + 60)
    for key in ("held", "plain"):
        await stored(o, key)
        await lose(o, key)
    await o.meta.commit(SetLegalHold("bucket", "held", hold=True), deadline=trio.current_time() + 60)
    locked: dict[str, str] = {}
    assert [one.key for one in await accept(o, await compare(o), locked)] == ["plain"]
    assert locked == {"held": "the version is under a legal hold"}
    assert [one.key for one in (await compare(o)).report.objects] == ["held"]


async def test_lost_versions_leave_a_snapshot_which_keeps_the_others(o: LocalOperations) -> None:
    deadline = trio.current_time() + 60
    for key in ("ended", "fine", "present"):
        await stored(o, key)
    await o.meta.commit(AddSnapshot("bucket", "one"), deadline=deadline)
    for key in ("ended", "present"):
        await lose(o, key)
    for key in ("ended", "fine"):
        await o.meta.commit(DeleteObject("bucket", key), deadline=deadline)
    deleted = await accept(o, await compare(o))
    assert [(one.key, one.ended) for one in deleted] == [("present", False), ("ended", True)]
    assert (await compare(o)).report.objects == []
    assert (await o.meta.read(GetSnapshots("bucket"), deadline=deadline)).past.kept.objects == 1


async def test_exactly_the_lost_versions_and_uploads_are_deleted(o: LocalOperations) -> None:
    deadline = trio.current_time() + 60
    await stored(o, "null")
    await o.meta.commit(SetVersioning("bucket", "enabled"), deadline=deadline)
    data = {key: await stored(o, key) for key in ("fine", "null", "old", "thin")}
    await o.meta.commit(CopyObject("bucket", "old", "bucket", "copy"), deadline=deadline)
    first = await o.find("old")
    await lose(o, "old")
    newer = await stored(o, "old")
    files_of(o, await chunk_of(o, "thin"))[0].unlink()
    upload = await o.begin("upload")
    known = set(rows(o))
    await o.part(upload, 1, random_bytes(20_000))
    await settled(o)
    (part,) = set(rows(o)) - known
    for file in files_of(o, part):
        file.unlink()
    comparison = await compare(o)
    deleted = await accept(o, comparison)
    assert [(one.key, one.revision, one.upload_id) for one in deleted] == [
        ("copy", deleted[0].revision, ""),
        ("old", first.version.revision, ""),
        ("upload", 0, upload.upload_id.hex()),
    ]
    assert await o.get("old") == newer
    assert [await o.get(key) for key in ("fine", "null", "thin")] == [data[key] for key in ("fine", "null", "thin")]
    with pytest.raises(Refused, match="copy"):
        await o.find("copy")
    report = (await compare(o)).report
    assert [one.key for one in report.objects] == ["thin"]
    assert report.lost == 0


async def overwrite(o: LocalOperations) -> None:
    """Write the object again, with other content."""
    o.meta.state.now_ms += 1000
    await stored(o, "k")


async def copy_lost(o: LocalOperations) -> None:
    """Store the lost content again, under another key."""
    await stored(o, "again", b"known" * 5000)


@pytest.mark.parametrize("meanwhile", [overwrite, copy_lost])
async def test_what_is_whole_again_is_not_deleted(
    o: LocalOperations, meanwhile: Callable[[LocalOperations], Awaitable[None]]
) -> None:
    await stored(o, "k", b"known" * 5000)
    await lose(o, "k")
    comparison = await compare(o)
    assert comparison.report.objects_lost == 1
    await meanwhile(o)
    assert await accept(o, comparison) == []
    assert await o.get("k")


async def corrupt_each(o: LocalOperations, key: str, blocks: Sequence[int]) -> str:
    """Corrupt a block of each replica of an object's chunk; all go to quarantine. Returns the chunk's id."""
    chunk = await chunk_of(o, key)
    for number, block in enumerate(blocks):
        o.disks.flip(number, bytes.fromhex(chunk), block * BLOCK_BYTES)
        verdict = await o.disks.clients[number].report_corrupt_replica(
            bytes.fromhex(chunk), deadline=trio.current_time() + 10
        )
        assert verdict == "bad"
    return chunk


@pytest.mark.exhaustive
async def test_a_chunk_with_different_corrupt_blocks_is_not_lost_and_a_repair_rebuilds_it(o: LocalOperations) -> None:
    data = {key: await stored(o, key, random_bytes(5 * BLOCK_BYTES + 1)) for key in ("readable", "lost")}
    readable = await corrupt_each(o, "readable", (0, 1, 5))
    lost = await corrupt_each(o, "lost", (3, 3, 3))
    comparison = await compare(o)
    assert comparison.lost_chunks == {(COPIES, bytes.fromhex(lost))}
    names = tuple(client.name for client in o.disks.clients)
    assert ChunkFault(readable, 0, 3, corrupt=names, readable=True) in comparison.report.faults
    assert [one.key for one in await accept(o, comparison)] == ["lost"]
    assert await o.get("readable") == data["readable"]

    report = (await compare(o, repair=True)).report
    assert (report.made, report.has_no_differences) == (3, True)
    assert len(files_of(o, readable)) == 3
    for client in o.disks.clients:
        assert await client.report_corrupt_replica(bytes.fromhex(readable), deadline=trio.current_time() + 10) == "good"


async def test_a_chunk_that_becomes_readable_after_it_was_named_is_not_deleted(o: LocalOperations) -> None:
    data = await stored(o, "k", random_bytes(3 * BLOCK_BYTES))
    files = {file: file.read_bytes() for file in files_of(o, await chunk_of(o, "k"))}
    await lose(o, "k")
    comparison = await compare(o)
    assert comparison.report.objects_lost == 1
    for file, content in files.items():
        file.write_bytes(content)
    await corrupt_each(o, "k", (0, 1, 2))
    assert await accept(o, comparison) == []
    assert await o.get("k") == data


async def test_nothing_is_deleted_while_a_daemon_does_not_respond(tmp_path: Path) -> None:
    async with running_operations(tmp_path, nodes=4) as o:
        await stored(o, "k")
        await lose(o, "k")
        comparison = await compare(o)
        chunk = bytes.fromhex(comparison.report.objects[0].chunk_ids[0])
        without = next(
            n for n, client in enumerate(o.disks.clients) if client.disk_id not in rows(o)[chunk.hex()].holders
        )
        await stop_daemon(o, without)
        with pytest.raises(Unavailable, match="did not respond"):
            await accept(o, comparison)
        assert (await o.find("k")).version.size


# ---- text


@pytest.mark.parametrize("kind", WrongCounters.__struct_fields__)
def test_each_kind_of_wrong_counter_is_a_difference(kind):
    wrong = {"wrong_chunks": 1, "named_keys": NamedKeyFindings(["wrong"])}.get(kind, ["wrong"])
    assert not Report(counters=WrongCounters(**{kind: wrong})).has_no_differences


def test_a_chunk_with_all_its_replicas_is_not_said_to_have_too_few(capsys):
    faults = [ChunkFault("aa", 3, 3, corrupt=("chunk-4",)), ChunkFault("bb", 2, 3, missing=("chunk-1",))]
    print_report(Report(chunks=9, faulty=2, faults=faults), "data")
    assert "1 with too few replicas, 1 with a surplus replica that is missing or corrupt;" in capsys.readouterr().out


def test_each_difference_is_printed_in_a_line(capsys: pytest.CaptureFixture[str]) -> None:
    counters = WrongCounters(
        2,
        [ChunkRefcountMismatch(COPIES, "aa", 2, 1), ChunkRefcountMismatch(COPIES, "bb", 0, 3)],
        [UsageMismatch("b", "", Usage(10, 2), Usage(9, 2)), UsageMismatch("", "ann", Usage(), Usage(5, 1))],
        ["the row MEMBER 47 is missing"],
    )
    objects = [
        AffectedObject("b", "k\n", 7, "null", "", 5, 0, ("aa", "cc", "dd", "ee")),
        AffectedObject("b", "u", 0, "", "1f", 1, 0, ("aa",)),
        AffectedObject("b", "v", 8, "null", "", 1, 0, ("ff",)),
    ]
    report = Report(
        chunks=9,
        faulty=2,
        faults=[
            ChunkFault("cc", 1, 3, missing=("chunk-1",), corrupt=("chunk-2",)),
            ChunkFault("ff", 0, 2, corrupt=("chunk-1", "chunk-2"), readable=True),
        ],
        objects=objects,
        objects_affected=3,
        counters=counters,
        silent=["chunk-4"],
        unchecked=["orphaned replicas on chunk-4: gone"],
        beyond=3,
    )
    print_report(report, "data")
    out, err = capsys.readouterr()
    assert out.splitlines() == [
        "b/k\\n version null: chunk aa has 2 references, but a stored reference count of 1; "
        "chunk cc has 1 of 3 replicas: missing on chunk-1, corrupt on chunk-2; chunk dd; 2 more chunks",
        "b/u upload 1f: chunk aa has 2 references, but a stored reference count of 1",
        "b/v version null: chunk ff has 0 of 2 replicas, but can be read: corrupt on chunk-1, chunk-2",
        "chunk bb has 0 references, but a stored reference count of 3",
        "bucket b: the usage counter shows 2 objects with 9 bytes; there are 2 with 10",
        "owner ann: the usage counter shows 1 object with 5 bytes; there are 0 with 0",
        "the row MEMBER 47 is missing",
        "the stored bytes were not verified; use --read to verify them",
        "9 chunks: 5 with too few replicas, 2 with wrong reference counts, 2 wrong usage counters, "
        "1 inconsistent user or policy record; "
        "3 objects and uploads are affected",
    ]
    assert err.splitlines() == [
        "chunk-4 did not respond: its replicas could not be checked",
        "not compared: orphaned replicas on chunk-4: gone",
        "not examined: 3 more chunks with too few replicas; --repair repairs them too",
    ]
