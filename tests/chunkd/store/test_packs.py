"""Small chunks in packs: their cost, damage, the trash, compaction, and the start of a daemon."""

import errno
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import batched, islice
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from chunkd.adopt import adopt
from chunkd.protocol.chunk_format import DATA_OFFSET
from chunkd.store import compaction, pack_reader, pack_writer, packs, saved_table
from chunkd.store.contents import list_replicas, restore_trash
from chunkd.store.layout import read_format
from chunkd.store.pack_format import HDD_PACKED_BYTES_MAX, PACKED_BYTES_MAX, PAGE_BYTES, PAGE_SIZES
from chunkd.store.scrub import Scrub
from cluster.errors import Refused, Unavailable
from cluster.limits import BLOCK_BYTES, KIB, MIB, Limits, Timings
from tests.chunkd.chunk_files import as_chunk, compact, file_of, flip, put, read, set_revision
from tests.chunkd.daemon import open_disk
from tests.chunkd.modelled_disk import ModelledDisk, UnsyncedDisk
from tests.disk import FaultyDisk
from tests.polling import block_until
from tests.replicas import overwrite
from tests.seeded import random_bytes

DAY_S = 86_400
NO_TRASH = Timings(trash_s=0)


class Packed:
    """A store with packs, its clock, and the content of the chunks that were put."""

    def __init__(self, root: Path) -> None:
        self.root, self.now, self.data, self.store = root, 1e9, {}, None

    def start(self, disk=None, *, packs=True, **options):
        if self.store:
            self.store.close()
        self.store = open_disk(self.root, disk or UnsyncedDisk(), packs=packs, wall=lambda: self.now, **options)
        set_revision(self.store, 1)
        return self.store

    def fill(self, count, size=5000, batch=1):
        chunks = [as_chunk(random_bytes(size)) for _ in range(count)]
        for some in batched(chunks, batch, strict=False):
            assert not any(self.store.put_many(some, 1))
        self.data |= {name: bytes(data) for name, data, *_ in chunks}
        return [name for name, *_ in chunks]

    def check(self, names):
        assert self.store.list_page(1, b"", 10_000) == (sorted(name[1] for name in names), False)
        assert self.store.count == len(names)
        assert all(read(self.store, name) == self.data[name] for name in names)

    def compact_for_a_day(self):
        compact(self.store)
        self.now += DAY_S + 3600
        compact(self.store)

    def files(self, pattern="*.pack"):
        return sorted((self.root / "disk" / "packs").glob(pattern))

    def size(self):
        return sum(path.stat().st_size for path in self.files("*"))

    def has_content_to_read(self, name):
        return any(self.data[name][-32:] in path.read_bytes() for path in self.files())

    def place(self, name):
        return next(one for one in list_replicas(self.root / "disk") if one.name == name)


@pytest.fixture
def packed(tmp_path, monkeypatch):
    monkeypatch.setattr(packs, "SAVE_CHANGES_MIN", 1)
    monkeypatch.setattr(pack_reader, "SCAN_BYTES", 10_000)
    yield (made := Packed(tmp_path))
    made.store.close()


def refuse(*_arguments):
    raise Unavailable("DiskFull", "no space left")


# ---- puts


def test_only_the_first_pack_changes_the_format_and_old_files_stay(packed, tmp_path):
    packed.start(packs=False)
    old = packed.fill(10)
    store = packed.start()
    put(store, packed.data[old[0]])
    assert (read_format(tmp_path / "disk").format, packed.files()) == (1, [])
    new = packed.fill(10)
    assert read_format(tmp_path / "disk").format == 2
    store = packed.start(packs=False)
    new += packed.fill(1, PACKED_BYTES_MAX)
    old += packed.fill(1, PACKED_BYTES_MAX + 1)
    assert [name for name in old + new if file_of(tmp_path, name).exists()] == old
    packed.check(old + new)
    ids = sorted(name[1] for name in old + new)
    for start, after in enumerate([b"", *ids]):
        assert store.list_page(1, after, 3) == (ids[start : start + 3], start + 3 < len(ids))


def test_chunks_of_5_to_200_kib_cost_little_more_than_their_size(packed):
    store, random = packed.start(), Random(1)
    for _ in range(300):  # one at a time, which needs the most padding
        packed.fill(1, int(5 * KIB * 40 ** random.random()))
    store.run_maintenance()
    store.close()
    assert packed.size() <= (1 + 0.1 * PAGE_BYTES / (4 * KIB)) * sum(map(len, packed.data.values()))
    assert len(packed.files("*")) == 3


@pytest.mark.parametrize("code", [None, errno.EIO])
def test_the_puts_that_wait_share_one_sync_and_are_hidden_until_then(packed, code):
    store = packed.start(disk := FaultyDisk())
    packed.fill(1)
    chunks, shown = [as_chunk(random_bytes(100)) for _ in range(16)], []

    def at_sync(call, path):
        if call == "fdatasync":
            shown.append(sum(store.has_chunks([chunk[0] for chunk in chunks])))
            if len(shown) > 1:
                return code and OSError(code, "injected")
            others.extend(pool.submit(store.put, *chunk[:3], 1) for chunk in chunks[1:])
            block_until(lambda: store.packs.writer._next and len(store.packs.writer._next.chunks) == 15)
        return None

    disk.fault, others = at_sync, []
    with ThreadPoolExecutor(15) as pool:
        store.put(*chunks[0][:3], 1)
    assert shown == [0, 1]
    assert {one.exception() and one.exception().code for one in others} == {code and "DiskFailed"}
    assert store.count == packed.start().count == (2 if code else 17)


def test_each_chunk_of_a_batch_has_its_own_result(packed):
    store = packed.start()
    good, wrong = as_chunk(b"good"), as_chunk(b"right")
    errors = store.put_many([good, wrong._replace(data=memoryview(b"wrong")), good], 5)
    assert [error and error.code for error in errors] == [None, "ChunkMismatch", None]
    assert store.delete([good[0]], 5) == [False]
    store.put(*good[:3], 9)
    assert (store.delete([good[0]], 9), store.count, packed.size()) == ([False], 1, PAGE_BYTES)


# ---- damage


@pytest.mark.parametrize("by", ["repair", "scrub"])
def test_a_record_that_was_unreadable_for_a_while_leaves_the_quarantine_for_good(packed, monkeypatch, by):
    store = packed.start()
    [name] = packed.fill(1)
    place = packed.place(name)
    flip(place.path, place.offset)
    assert store.verify_and_quarantine(name) == "bad"
    flip(place.path, place.offset)
    with monkeypatch.context() as full:
        full.setattr(store.packs.writer, "append", refuse)
        with pytest.raises(Unavailable, match="no space"):
            put(store, packed.data[name])
        assert (store.verify_and_quarantine(name), store.quarantined_chunks(), read(store, name)) == (
            "bad",
            [name],
            packed.data[name],
        )
    put(store, packed.data[name]) if by == "repair" else store.verify_and_quarantine(name)
    assert packed.place(name).state == "live"
    assert packed.start().quarantined_chunks() == []
    packed.check([name])


def test_a_corrupt_record_is_in_quarantine_until_it_is_stored_again(packed):
    store = packed.start(timings=NO_TRASH)
    bad, kept, *deleted = packed.fill(5, 100_000)
    place = packed.place(bad)
    flip(place.path, place.offset + BLOCK_BYTES)
    store.delete(deleted, 9)
    packed.compact_for_a_day()
    assert not any(map(packed.has_content_to_read, deleted))
    for _ in range(3):
        assert (store.quarantined_chunks(), store.renew([bad], 2), store.verify_and_quarantine(bad)) == (
            [bad],
            [False],
            "bad",
        )
        assert read(store, bad)[:BLOCK_BYTES] == packed.data[bad][:BLOCK_BYTES]
        packed.check([kept])
        store = packed.start()
        store.run_maintenance()
    put(store, packed.data[bad])
    compact(store)
    assert (store.quarantined_chunks(), place.path.exists()) == ([], False)
    packed.check([bad, kept])


@pytest.mark.parametrize("has_index", [True, False])
@pytest.mark.parametrize("page", range(6))
def test_a_damaged_page_costs_only_the_records_in_it(packed, page, has_index):
    store = packed.start()
    names = packed.fill(8, 2500, batch=4)
    start, end = page * PAGE_BYTES, (page + 1) * PAGE_BYTES
    hit = [one.name for one in map(packed.place, names) if one.start < end and start < one.offset + one.length]
    store.close()
    with packed.files()[0].open("r+b") as file:
        os.pwrite(file.fileno(), random_bytes(PAGE_BYTES), start)
    if not has_index:
        flip(packed.files("*.index")[0], 20)
    store = packed.start()
    assert [name for name in names if store.verify_and_quarantine(name) != "good"] == hit
    for name in hit:
        put(store, packed.data[name])
    packed.check(names)


@pytest.mark.parametrize("page_bytes", PAGE_SIZES)
def test_each_batch_has_its_own_pages_and_any_host_corrects_its_first_header(packed, monkeypatch, page_bytes):
    with monkeypatch.context() as other_host:
        other_host.setattr(pack_writer, "PAGE_BYTES", page_bytes)
        store = packed.start()
        names = packed.fill(3, 1000)
    starts = [packed.place(name).start for name in names]
    assert starts == [0, page_bytes, 2 * page_bytes]
    store.close()
    for start in starts:
        flip(packed.files()[0], start + 20)
    packed.files("*.index")[0].unlink()
    packed.start()
    packed.check(names)


def test_a_record_of_zeros_is_corrupt_and_counts_as_an_error_of_the_disk(packed):
    store = packed.start()
    bad, kept = packed.fill(2)
    overwrite(packed.files()[0], 0, bytes(packed.place(kept).start))
    assert (store.verify_and_quarantine(bad), store.quarantined_chunks(), store.health.errors) == ("bad", [bad], 1)
    put(packed.start(), packed.data[bad])
    packed.check([bad, kept])


def test_damage_that_a_scan_finds_counts_once_as_an_error_of_the_disk(packed):
    store = packed.start()
    bad, deleted, _ = map(packed.place, packed.fill(3))
    store.delete([deleted.name], 9)
    store.close()
    packed.files("*.index")[0].unlink()
    for place in (bad, deleted):
        flip(place.path, place.offset)
    store = packed.start()
    store.packs.next_records_to_scrub(None, 0)  # the scrub scans the pack again
    assert (store.quarantined_chunks(), store.health.errors) == ([bad.name], 1)


def test_a_pack_inside_an_object_is_not_taken_for_records(packed):
    store = packed.start()
    (deleted,) = packed.fill(1)
    outer = packed.place(put(store, packed.files()[0].read_bytes()))
    store.delete([deleted], 9)
    store.close()
    overwrite(outer.path, outer.start, bytes(8))
    packed.files("*.index")[0].unlink()
    assert packed.start().count == 0


@pytest.mark.parametrize("has_index", [True, False])
def test_compaction_gives_up_nothing_that_it_cannot_read(packed, has_index):
    class BadSector(UnsyncedDisk):
        def read_into(self, fd, view, offset):
            if offset < PAGE_BYTES and Path(f"/proc/self/fd/{fd}").readlink() == first:
                raise OSError(errno.EIO, "injected")
            return super().read_into(fd, view, offset)

    store = packed.start(timings=NO_TRASH)
    names = packed.fill(6)
    store.delete(names[2:], 9)
    store.close()
    (first,) = packed.files()
    if not has_index:
        packed.files("*.index")[0].unlink()
    compact(packed.start(BadSector()))
    packed.check(names[1:2])
    packed.start()
    packed.compact_for_a_day()
    packed.check(names[:2])
    assert not first.exists()


@pytest.mark.parametrize("is_open", [True, False])
@pytest.mark.parametrize("kept", [0, 2])
def test_a_deleted_or_cut_pack_is_noticed_and_may_be_put_back(packed, kept, is_open):
    store = packed.start()
    names = packed.fill(4)
    store = store if is_open else packed.start()
    (path,) = packed.files()
    content = path.read_bytes()
    os.truncate(path, packed.place(names[kept]).start) if kept else path.unlink()
    later = packed.fill(1)
    assert store.has_chunks(names) == [True] * kept + [False] * (4 - kept)
    assert (store.missing_chunks(), store.health.errors) == (sorted(names[kept:]), 1)
    packed.check(names[:kept] + later)
    path.write_bytes(content)
    packed.check(names + later)


@pytest.mark.parametrize("call", ["open_readonly", "read_into"])
@pytest.mark.parametrize("is_saved", [True, False])
def test_a_deletion_that_one_start_could_not_read_never_hits_a_later_put(packed, call, is_saved):
    store = packed.start(disk := FaultyDisk())
    names = packed.fill(2)
    store.delete(names[:1], 9)
    if is_saved:
        store.run_maintenance()
    store.close()
    disk.fault = lambda called, path: OSError(errno.EIO, "") if called == call and path.suffix in (".log", "") else None
    put(packed.start(disk), packed.data[names[0]])
    packed.start()
    packed.check(names)


def test_a_log_that_is_shorter_than_the_saved_table_says_takes_new_marks(packed):
    store = packed.start()
    first, second = packed.fill(2)
    store.delete([first], 9)
    store.run_maintenance()
    packed.files("*.log")[0].unlink()
    packed.start().delete([second], 9)
    packed.start()
    packed.check([first])


def test_a_scrub_reads_each_pack_in_order_and_continues_after_a_restart(packed, tmp_path):
    packed.start()
    older, files = packed.fill(3), packed.fill(2, 300_000)
    store = packed.start()
    newer, verified, shares = packed.fill(3), [], []
    for _ in range(9):
        scrub = Scrub(store, verified.append, tmp_path / "disk", DAY_S)
        assert not scrub.done_ms
        shares.append(scrub.progress)
        scrub.step()
        scrub.save()
    assert [name for name in verified if name not in files] == newer + older + newer[:1]
    assert [name for name in verified if name in files] == sorted(files)
    assert verified[2] in files
    assert shares == sorted(shares)
    assert scrub.done_ms


# ---- trash and compaction


def test_the_space_of_deleted_chunks_returns_after_the_trash(packed, monkeypatch):
    monkeypatch.setattr(pack_writer, "PACK_BYTES_MAX", 500 * KIB)
    store = packed.start()
    store.capacity.set(50_000 * MIB)
    names, before = packed.fill(300, batch=10), packed.size()
    store.delete(list(set(names) - set(names[::10])), 9)
    packed.now += DAY_S
    assert not store.compact()
    assert store.compaction.usage().trash_bytes > 270 * 5000
    packed.now += 3600
    packed.compact_for_a_day()
    assert 50_000 * MIB - store.capacity.total_and_free_bytes()[1] == packed.size() < 0.2 * before
    packed.check(names[::10])


def test_deleted_content_leaves_within_30_days_and_the_trash_survives_that(packed, tmp_path):
    old, recent, *others = packed.start() and packed.fill(20)
    packed.store.delete([old], 9)
    packed.now += 2 * DAY_S
    assert not packed.store.compact()
    packed.now += 27.5 * DAY_S
    store = packed.start(timings=Timings(trash_s=1.25 * DAY_S))
    store.delete([recent], 9)
    packed.compact_for_a_day()
    store.run_maintenance()
    assert not packed.has_content_to_read(old)
    packed.check(others)
    store.close()
    assert [restore_trash(tmp_path / "disk") for _ in range(2)] == [1, 0]
    packed.start()
    packed.check([recent, *others])


def test_a_disk_without_a_free_byte_compacts(packed, tmp_path):
    packed.start().close()
    store = packed.start(disk := ModelledDisk(tmp_path / "disk"))
    names = packed.fill(40, size := 20_000 * PAGE_BYTES // (4 * KIB), batch=8)
    disk.pages_left = 0
    store.delete(names[::5], 9)
    compact(store)
    assert (store.compaction.usage().compactions, store.health.state) == (1, "ok")
    assert disk.available_bytes(tmp_path) > 4 * size
    packed.start()
    packed.check(set(names) - set(names[::5]))


def test_a_put_takes_the_space_of_the_trash(packed):
    store = packed.start(limits=Limits(disk_reserve_bytes=0))
    names = packed.fill(10)
    store.delete(names[:5], 9)
    store.capacity.set(packed.size())
    assert store.state()[0] == "ok"
    packed.check(names[5:] + packed.fill(1))
    assert store.state()[0] == "full"


def test_the_small_packs_of_many_starts_are_merged(packed):
    for _ in range(12):
        packed.start()
        packed.fill(1)
    packed.compact_for_a_day()
    assert len(packed.files()) == compaction.SMALL_PACKS_MAX + 1
    packed.check(packed.data)


@pytest.mark.parametrize(("is_low", "later_s"), [(True, 0), (False, compaction.RETRY_S), (False, -600)])
def test_the_error_of_a_compaction_ends_with_its_cause(packed, monkeypatch, is_low, later_s):
    store = packed.start(timings=NO_TRASH)
    names = packed.fill(10)
    store.delete(names[:3], 9)
    with monkeypatch.context() as failing:
        failing.setattr(store.packs.writer, "append", refuse)
        failing.setattr(compaction, "EXPIRED_SHARE", 0.1)  # afterwards the pack is not due
        assert store.compaction.step(is_low=is_low)
        assert not store.compaction.step(is_low=is_low)
    assert "no space" in store.compaction.usage(is_nearly_full=is_low).error
    packed.now += later_s
    compact(store)
    assert not store.compaction.usage(is_nearly_full=is_low).error
    packed.check(names[3:])


def test_a_pack_that_stays_for_a_day_does_not_show_an_old_error(packed, monkeypatch):
    store = packed.start(timings=NO_TRASH)
    names = packed.fill(10)
    store.delete(names[:7], 9)
    place = packed.place(names[8])
    flip(place.path, place.offset)
    with monkeypatch.context() as failing:
        failing.setattr(store.packs.loader, "load_pack", refuse)
        compact(store)
    assert "no space" in store.compaction.usage().error
    packed.now += compaction.RETRY_S
    compact(store)
    assert not store.compaction.usage().error


def test_readers_writers_and_upkeep_run_beside_compaction(packed, monkeypatch):
    monkeypatch.setattr(compaction, "STEP_BYTES", 10_000)
    store = packed.start(timings=NO_TRASH)
    kept = packed.fill(4, 1000)

    def churn(number):
        chunk = as_chunk(bytes([number]) * 9000)
        for _ in range(25):
            store.put(*chunk[:3], 1)
            store.compact() if number else store.run_maintenance()
            assert (read(store, chunk[0]), read(store, kept[number])) == (chunk[1], packed.data[kept[number]])
            assert (store.verify_and_quarantine(kept[number]), store.has_chunks(kept)) == ("good", [True] * 4)
            assert (store.delete([chunk[0]], 9), store.has_chunks([chunk[0]])) == ([True], [False])

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(churn, range(4)))
    assert (store.health.errors, store.missing_chunks(), store.compaction.usage().error) == (0, [], "")
    assert store.compaction.usage().compactions
    packed.start()
    packed.check(kept)


# ---- the start


def test_a_loading_store_serves_and_reports_nothing_as_missing(packed, monkeypatch):
    class Held(UnsyncedDisk):
        def open_readonly(self, path):
            if threading.current_thread().name == "load":
                assert release.wait(60)
            return super().open_readonly(path)

    store = packed.start()
    saved, again, file = *packed.fill(2), *packed.fill(1, 300_000)
    store.run_maintenance()
    (unsaved,) = packed.fill(1)
    store.delete([again], 9)
    monkeypatch.setattr(packs, "LOADING_WAIT_S", 0)
    release = threading.Event()
    store = packed.start(Held(), loaded=False)
    for name in (saved, file, put(store, packed.data[again]), *packed.fill(1)):
        assert read(store, name) == packed.data[name]
    assert (store.is_loading, store.has_chunks([file]), store.compact()) == (True, [True], False)
    calls = [
        (store.open_chunk, unsaved),
        (store.verify_and_quarantine, unsaved),
        (store.has_chunks, [unsaved]),
        (store.replica_files, [unsaved]),
    ]
    for call, *arguments in [
        *calls,
        (store.list_page, 1, b"", 9),
        (store.delete, [saved], 9),
        (store.renew, [unsaved], 2),
    ]:
        with pytest.raises(Unavailable, match="still loading"):
            call(*arguments)
    release.set()
    store.wait_until_chunks_listed()
    packed.check(packed.data)
    with pytest.raises(Refused, match="is not on this disk"):
        store.open_chunk((1, bytes(32)))


def test_a_start_reads_only_the_packs_that_changed_since_the_table_was_saved(packed):
    packed.start(FaultyDisk())
    packed.fill(3)
    packed.start().run_maintenance()
    packed.fill(3)
    packed.start(disk := FaultyDisk())
    opened = {name for call, name in disk.calls if call == "open_readonly" and name.endswith((".index", ".pack"))}
    assert opened == {packed.files("*.index")[1].name}
    packed.check(packed.data)


@pytest.mark.parametrize("offset", [0, 35, -20, -6, -1])
def test_a_damaged_table_costs_nothing(packed, offset):
    store = packed.start()
    names = packed.fill(5)
    store.delete(names[:1], 9)
    store.run_maintenance()
    flip(packed.files("table")[0], offset)
    packed.start()
    packed.check(names[1:])


def test_puts_while_the_table_is_saved_are_found(packed, monkeypatch):
    def encode_beside_puts(table, encode=saved_table._encode_table):
        for part in islice(parts := encode(table), 3):
            packed.fill(2)
            yield part
        yield from parts

    store = packed.start()
    packed.fill(5)
    monkeypatch.setattr(saved_table, "_encode_table", encode_beside_puts)
    store.run_maintenance()
    assert packed.start().count == 11


# ---- large records


@pytest.fixture
def start_on(packed, monkeypatch):
    def start(*, spins):
        monkeypatch.setattr("chunkd.store.store.is_on_spinning_drive", lambda _: spins)
        packed.start(timings=NO_TRASH)
        return packed.store

    return start


@pytest.mark.parametrize(("spins", "version"), [(True, 3), (False, 2), (None, 2)])
def test_only_a_hard_drive_packs_photos(packed, start_on, tmp_path, spins, version):
    store = start_on(spins=spins)
    small, photos = packed.fill(1), packed.fill(2, HDD_PACKED_BYTES_MAX, batch=2)
    video = packed.fill(1, HDD_PACKED_BYTES_MAX + 1)
    files = [name for name in photos + video if file_of(tmp_path, name).exists()]
    assert files == (video if version == 3 else photos + video)
    store.close()
    packed.files("*.index")[0].unlink()
    store = start_on(spins=False)
    packed.check(small + photos + video)
    store.close()
    adopt(tmp_path / "disk", "ab" * 16)
    assert read_format(tmp_path / "disk").format == version


def test_a_pool_of_hard_drives_is_recognized_by_its_syncs(packed, start_on, tmp_path, monkeypatch):
    store = start_on(spins=None)
    monkeypatch.setattr("cluster.waits._processor_times", tuple)
    for sync_s, syncs, is_packed in ((0.03, 5, False), (0.03, 64, True), (0.001, 5, True), (0.001, 64, False)):
        monkeypatch.setattr("cluster.waits.time", SimpleNamespace(perf_counter=itertools.count(0, sync_s).__next__))
        for _ in range(syncs):
            store.syncs.time_sync(lambda: None)
        assert file_of(tmp_path, packed.fill(1, MIB)[0]).exists() != is_packed


def test_both_pieces_of_a_large_record_are_verified_and_stored(start_on):
    store, chunk = start_on(spins=True), as_chunk(data := random_bytes(MIB + 16))
    wrong, right = (chunk._replace(data=chunk.data[:MIB], tail=tail) for tail in (bytes(16), data[MIB:]))
    assert [error and error.code for error in store.put_many([wrong, right], 1)] == ["ChunkMismatch", None]
    assert read(store, chunk.name) == data


def test_a_read_of_a_large_record_follows_its_compaction(packed, start_on):
    start_on(spins=True)
    kept, *deleted = packed.fill(3, MIB)
    store, (old_pack,) = start_on(spins=True), packed.files()
    chunk, piece = store.open_chunk(kept), memoryview(bytearray(BLOCK_BYTES))
    store.delete(deleted, 100)
    packed.compact_for_a_day()
    assert not old_pack.exists()
    chunk.read_into(piece, BLOCK_BYTES)
    assert piece == packed.data[kept][BLOCK_BYTES : 2 * BLOCK_BYTES]


def test_a_damaged_large_record_is_replaced_after_a_move_to_an_ssd(packed, start_on):
    start_on(spins=True)
    (name,) = packed.fill(1, MIB)
    store = start_on(spins=False)
    pack, content_at = store.packs.locate(name)
    flip(pack, content_at - 1)
    assert store.open_chunk(name).hashes == as_chunk(packed.data[name]).hashes
    flip(pack, content_at)
    assert store.verify_and_quarantine(name) == "bad"
    put(store, packed.data[name])
    assert (store.verify_and_quarantine(name), store.quarantined_chunks()) == ("good", [])
    packed.check([name])


def test_a_damaged_file_is_found_beside_an_intact_record(start_on, tmp_path):
    store, chunk = start_on(spins=True), as_chunk(random_bytes(MIB))
    streamed = store.begin_put(chunk.name, MIB, chunk.hashes, 1)
    store.put(*chunk[:3], 1)
    streamed.write(chunk.data)
    store.finish_put(streamed, 1)
    flip(file_of(tmp_path, chunk.name), MIB)
    assert store.verify_and_quarantine(chunk.name) == "bad"
    assert not file_of(tmp_path, chunk.name).exists()
    assert read(store, chunk.name) == chunk.data


@pytest.mark.parametrize("spins", [True, False])
def test_a_hard_drive_allocates_a_chunk_file_before_its_first_piece(start_on, monkeypatch, spins):
    reserved = []
    monkeypatch.setattr(UnsyncedDisk, "reserve_extent", lambda _disk, _fd, length: reserved.append(length))
    store, chunk = start_on(spins=spins), as_chunk(random_bytes(MIB))
    writer = store.begin_put(chunk.name, MIB, chunk.hashes, 1)
    for start in (0, MIB // 2):
        writer.write(chunk.data[start : start + MIB // 2])
        assert reserved == [DATA_OFFSET + MIB] * spins
    store.finish_put(writer, 1)
    store.discard_writer(writer)
    assert read(store, chunk.name) == chunk.data
