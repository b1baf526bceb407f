"""A copy of a changing database equals the database at one entry, pins none of its pages, and may fail at any step."""

import itertools
import mmap
import signal
from bisect import bisect
from contextlib import ExitStack, closing, suppress
from math import inf
from random import Random
from types import SimpleNamespace

import pytest
import trio

from cluster.errors import Corrupt, Unavailable
from cluster.limits import KIB, MIB, Limits
from metaraft.backup.backup_file import finalize_backup_file, verify_backup_file
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.messages import CopyProgress
from metaraft.rows import ordered_rows, thread_reader
from metaraft.rows.lmdb import DATA_FILE, open_environment
from metaraft.rows.thread_reader import ThreadReader
from metaraft.rows.tree import Tree
from metaraft.snapshot import batches, copier, copy_steps, file_order
from metaraft.snapshot.copier import DatabaseCopier
from metaraft.snapshot.snapshot_file import verify_snapshot
from metaraft.storage import spool
from tests.metaraft.databases import SMALL, faults_of_file, new_store, open_store, run
from tests.metaraft.full_disk import files_of_at_most
from tests.metaraft.metadata import COPIES, START_MS, LogEntry, batch, envelope, key_of, put
from tests.metaraft.tracked_rows import Tracked, create


class Killed(Exception):
    pass


class Source:
    """A database that takes the entries of a seed. `on_ready_loop_step` is called before and after each step of its
    copy."""

    def __init__(self, folder, patch, seed=1, entries=100, batch_bytes=16 * KIB):
        self.folder, self.store, self.seed = folder, new_store(folder / "store"), seed
        self.log = list(itertools.islice(run(seed), entries + 100))
        self.store.apply(self.log[:entries])
        self.hashes = {entries: self.store.summarize().set_hash}
        self.on_ready_loop_step, self.children = lambda: None, []
        self.file = folder / "copy" / DATA_FILE
        self.file.parent.mkdir()
        step, open_process = copier._run_unless_copy_failed, trio.lowlevel.open_process

        async def watched_step(*arguments):
            self.on_ready_loop_step()
            result = await step(*arguments)
            self.on_ready_loop_step()
            return result

        async def open_child(*arguments, **options):
            self.children.append(await open_process(*arguments, **options))
            return self.children[-1]

        patch.setattr(copier, "_run_unless_copy_failed", watched_step)
        patch.setattr(copier, "SYNC_BYTES", batch_bytes)
        patch.setattr(trio.lowlevel, "open_process", open_child)

    def write(self, count=1):
        self.store.apply(self.log[self.store.applied :][:count] or self.log[:1])
        self.hashes[self.store.applied] = self.store.summarize().set_hash

    async def copy(self, **options):
        self.file.write_bytes(b"")
        with DatabaseCopier(self.store, SMALL).begin_copy("a backup") as copy:
            return await copy.write_to_file(self.file, **options)

    def check(self, snapshot):
        verify_snapshot(self.file, snapshot)
        assert snapshot.set_hash == self.hashes[snapshot.index]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(2, 6))])
@pytest.mark.slow
async def test_after_a_kill_at_any_step_the_next_copy_has_the_set_hash_of_its_source(tmp_path, monkeypatch, seed):
    """Each attempt is killed one step later than the last, together with its member, which then starts again."""
    source, random = Source(tmp_path, monkeypatch, seed, entries=40, batch_bytes=8 * KIB), Random(seed)

    def on_step():
        if next(steps) == fatal:
            raise Killed
        if random.random() < 0.2:
            source.write()

    source.on_ready_loop_step = on_step
    for fatal in itertools.count():  # noqa: B007 - `on_step` reads it
        steps = itertools.count()
        with suppress(Killed):
            snapshot = await source.copy()
            break
        assert not source.store.has_open_readers
        source.store.close()
        source.store = open_store(tmp_path / "store")
    assert fatal > 12
    source.check(snapshot)
    with closing(open_store(source.file.parent)) as other, closing(source.store):
        for store in (other, source.store):
            store.apply(source.log)
        assert other.verify_rows() == source.store.verify_rows()
    assert not faults_of_file(source.file.parent)


@pytest.mark.parametrize("is_cold", [False, True])
@pytest.mark.parametrize("entries_per_step", [1, 20])
async def test_a_copy_under_writes_is_a_backup_file_of_one_entry(tmp_path, monkeypatch, entries_per_step, is_cold):
    monkeypatch.setattr(batches, "cacheable_database_bytes", lambda: 0 if is_cold else 1 << 40)
    source = Source(tmp_path, monkeypatch)
    source.on_ready_loop_step = lambda: source.write(entries_per_step)
    source.check(snapshot := await source.copy())
    assert snapshot.index > 100
    assert finalize_backup_file(source.file, snapshot, "1") == verify_backup_file(source.file)[0]


@pytest.fixture
def merged(monkeypatch):
    """Makes each database count as larger than memory and as being on a hard drive. Lists the rows that were sorted."""
    rows, merge = [], file_order._RowSort.merge_runs
    monkeypatch.setattr(copy_steps, "FILE_ORDER_BYTES_MIN", 0)
    monkeypatch.setattr(file_order, "needs_seeks", lambda *_: True)
    monkeypatch.setattr(file_order, "cacheable_database_bytes", lambda: 64 * KIB)
    monkeypatch.setattr(file_order, "STEP_BYTES", 64 * KIB)
    monkeypatch.setattr(file_order, "GROWTH_SHARE_MAX", 100)
    monkeypatch.setattr(
        file_order._RowSort, "merge_runs", lambda sort: (rows.append(row) or row for row in merge(sort))
    )
    return rows


@pytest.mark.parametrize("entries_per_step", [0, 1, 5])
async def test_a_copy_in_file_order_has_the_writes_during_and_after_its_sort(
    tmp_path, monkeypatch, merged, entries_per_step
):
    source = Source(tmp_path, monkeypatch)
    source.on_ready_loop_step = lambda: source.write(entries_per_step)
    source.check(snapshot := await source.copy())
    assert len(merged) > 100
    assert (snapshot.index > 100) == bool(entries_per_step)


@pytest.mark.parametrize(
    ("module", "name", "value"),
    [
        (file_order, "free_bytes", lambda _: 0),
        (file_order, "GROWTH_SHARE_MAX", 0),
        (file_order, "cacheable_database_bytes", lambda: 1 << 40),
        (file_order, "child_pages", lambda *_: [0]),
        (batches, "cacheable_database_bytes", lambda: 0),
    ],
    ids=["no space", "growth", "fits in memory", "wrong branch", "too many changes"],
)
async def test_a_copy_without_a_sort_continues_in_key_order(tmp_path, monkeypatch, merged, module, name, value):
    monkeypatch.setattr(module, name, value)
    source = Source(tmp_path, monkeypatch)
    source.on_ready_loop_step = source.write
    source.check(await source.copy())
    assert not merged


async def test_many_changes_during_the_merge_make_the_copy_continue_in_key_order(tmp_path, monkeypatch, merged):
    monkeypatch.setattr(batches, "cacheable_database_bytes", lambda: 0)
    source = Source(tmp_path, monkeypatch)
    source.store.spools.record_transaction(0, [])  # so that the copy starts without changed keys
    source.on_ready_loop_step = lambda: merged and source.write(5)
    source.check(snapshot := await source.copy())
    assert 0 < len(merged) < finalize_backup_file(source.file, snapshot, "1").rows / 2


@pytest.mark.parametrize("count", [1, 600])
def test_the_sort_returns_the_rows_of_its_start_and_none_from_free_pages(tmp_path, merged, count):
    random, rows = Random(1), {}
    with closing(open_environment(tmp_path, 64 * MIB, create=True)) as env, ExitStack() as cleanup:
        for _ in range(3):
            with env.begin(write=True) as txn:
                for key in random.sample([*rows], len(rows) // 3):
                    assert txn.pop(key) == rows.pop(key)
                for _ in range(count):
                    key, size = random.randbytes(random.randrange(9, 400)), random.choice([0, 1, 300, 301, 3000, 9000])
                    txn.put(key, rows.setdefault(key, random.randbytes(size if count > 1 else 30_000)))
        assert env.stat()["depth"] >= 3 or count == 1
        steps = file_order.read_in_file_order(Tree(env), tmp_path, tmp_path, cleanup)
        with pytest.raises(StopIteration) as finished:
            [next(steps) for _ in itertools.count()]
        assert [*finished.value.value] == sorted(rows.items())


@pytest.mark.parametrize("leaves_per_jump", [0, 5])
def test_a_listing_reads_ahead_within_its_range_unless_it_jumps(tmp_path, monkeypatch, leaves_per_jump):
    requested, waited_for = set(), set()
    monkeypatch.setattr(ordered_rows.PrefetchingReader, "_prefetch_pages", lambda _, pages: requested.update(pages))
    value = bytes(mmap.PAGESIZE // 4096 * 400 - 22)  # ten in a leaf
    create(tmp_path, [(b"\1" + number.to_bytes(4), value) for number in range(2000)])
    with Tracked(tmp_path) as database:
        txn, pages = database.tree.begin()
        rows, stop = ThreadReader(txn, pages), b"\1" + (1500).to_bytes(4)
        leaves = [leaf for leaf in pages.tree.leaves(pages.commit.root, b"") if leaf[0] < stop]

        def list_rows(_rows_max):
            for key in (b"\1" + number.to_bytes(4) for number in range(0, 1500, 10 * leaves_per_jump or 1)):
                waited_for.update({leaves[bisect(leaves, (key, inf)) - 1][1]} - requested)
                assert rows.first(key, stop)[0] == key

        monkeypatch.setattr(thread_reader, "LISTING_TIME_LIMIT_S", inf)
        rows.read_listing_page(list_rows, 1500)
    assert requested <= {number for _, number in leaves}
    assert not requested if leaves_per_jump else len(waited_for) <= 3


async def test_the_set_hash_reveals_a_change_that_the_copy_has_missed(tmp_path, monkeypatch):
    source = Source(tmp_path, monkeypatch)
    source.on_ready_loop_step = source.write
    monkeypatch.setattr(spool.ChangedKeySpool, "add", lambda *_: None)
    with pytest.raises(Corrupt, match="checksum of all rows"):
        source.check(await source.copy())


def test_a_spool_has_the_keys_of_a_commit_that_began_before_it_and_keeps_those_of_later_commits():
    spools = spool.ChangedKeySpools()
    spools.record_transaction(7, [(b"a", 0)])
    with spools.open_spool() as one:
        spools.record_transaction(8, [(b"b", 0)])
        for transaction, wanted in ((6, []), (7, [[b"a"]]), (8, [[b"b"]])):
            keys, is_all = one.take_keys(transaction, MIB)
            assert ([*map(spool.decode_keys, keys)], is_all) == (wanted, True)


async def test_changes_that_outrun_the_copy_end_it(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "SPOOL_BYTES_MAX", 2 * KIB)
    source = Source(tmp_path, monkeypatch)
    source.on_ready_loop_step = lambda: source.write(50)
    with pytest.raises(Unavailable, match="faster than it can be copied"):
        await source.copy()


async def test_a_compaction_ends_the_copy(tmp_path, monkeypatch):
    source = Source(tmp_path, monkeypatch)
    await source.copy()
    other = open_store(source.file.parent)
    source.file, source.on_ready_loop_step = tmp_path / "second", lambda: source.store.swap_files_with(other)
    with pytest.raises(Unavailable, match="compacted"):
        await source.copy()


async def test_a_full_drive_fails_only_the_copy(tmp_path, monkeypatch):
    source = Source(tmp_path, monkeypatch)
    with files_of_at_most(64 * KIB), pytest.raises(OSError, match=r"File too large|No space"):
        await source.copy()
    source.write()
    source.check(await source.copy())


@pytest.mark.slow
async def test_a_child_process_that_dies_or_hangs_fails_only_its_copy(tmp_path, monkeypatch):
    source = Source(tmp_path, monkeypatch)
    monkeypatch.setattr(copier, "THREAD_BYTES_MAX", 0)
    monkeypatch.setattr(copier, "_CHILD_EXIT_TIMEOUT_S", 0.1)
    steps = itertools.count()
    source.on_ready_loop_step = lambda: next(steps) == 5 and source.children[-1].kill()  # in its second transaction
    with pytest.raises(Unavailable, match="has exited"):
        await source.copy()
    await source.children[-1].wait()
    assert source.store.release_dead_readers()
    source.on_ready_loop_step = lambda: source.children[-1].send_signal(signal.SIGSTOP)
    with pytest.raises(Unavailable, match="hangs"):
        await source.copy(hang_s=0.1)
    assert await source.children[-1].wait() == -signal.SIGKILL
    source.on_ready_loop_step = source.write
    source.check(await source.copy())


@pytest.mark.slow
async def test_during_a_copy_the_source_grows_by_under_2_kb_for_each_put(tmp_path, monkeypatch):
    source, random, numbers = (
        Source(tmp_path, monkeypatch, entries=0, batch_bytes=64 * KIB),
        Random(1),
        itertools.count(),
    )
    store, puts = source.store, 0

    def commit(*commands):
        envelopes = [envelope(one, key_of(next(numbers)), START_MS + 5000) for one in commands]
        store.apply([LogEntry(store.applied + 1, batch(START_MS, envelopes))])
        source.hashes[store.applied] = store.summarize().set_hash

    def write(count=5):
        nonlocal puts
        puts += count
        commit(*[put(random.randbytes(31).hex(), bytes(300)) for _ in range(count)])

    commit(CreateBucket("b", "o", COPIES))
    for _ in range(20):
        write(100)
    source.on_ready_loop_step, before, puts = write, store.used_bytes, 0
    source.check(await source.copy())
    assert puts > 250
    assert (store.used_bytes - before) / puts < 2000


async def test_all_pages_are_requested_before_their_rows_are_read(tmp_path, monkeypatch):
    source, requested = Source(tmp_path, monkeypatch), set()
    monkeypatch.setattr(ordered_rows, "_PREFETCH_LEAVES", 4)
    monkeypatch.setattr(ordered_rows.PrefetchingReader, "_prefetch_pages", lambda _, pages: requested.update(pages))
    with source.store.open_tree_for_copying() as (tree, _), tree.env.begin() as txn:
        leaves = list(tree.leaves(tree.read_root(txn.id()), b""))
        for key, _ in ordered_rows.PrefetchingReader(tree, txn).rows(b""):
            assert {number for low, number in leaves if low <= key} <= requested
        assert len(requested) == txn.stat()["leaf_pages"] + txn.stat()["overflow_pages"]


@pytest.mark.parametrize("ratio", [1, 4])
async def test_whole_memory_pages_are_requested_if_the_database_has_smaller_pages(tmp_path, monkeypatch, ratio):
    source, requests = Source(tmp_path, monkeypatch), []
    libc = SimpleNamespace(madvise=lambda address, size, _: requests.append((address.value, size.value)))
    with source.store.open_tree_for_copying() as (tree, _), tree.env.begin() as txn:
        page = ratio * tree.page_bytes
        monkeypatch.setattr(ordered_rows, "libc", libc)
        monkeypatch.setattr(ordered_rows, "mmap", SimpleNamespace(PAGESIZE=page, MADV_WILLNEED=0))
        list(ordered_rows.PrefetchingReader(tree, txn).rows(b""))
        leaves = {number * tree.page_bytes for _, number in tree.leaves(tree.read_root(txn.id()), b"")}
    ranges = [range(address - tree.address, address - tree.address + size) for address, size in requests]
    assert {(one.start % page, len(one) % page) for one in ranges} == {(0, 0)}
    assert max(map(len, ranges)) <= 128 * KIB
    assert all(any(leaf in one for one in ranges) for leaf in leaves)


async def test_a_lifecycle_scan_in_a_thread_requests_the_leaves_of_its_range_alone(tmp_path, monkeypatch):
    source, requested = Source(tmp_path, monkeypatch), set()
    monkeypatch.setattr(ordered_rows, "_PREFETCH_LEAVES", 4)
    monkeypatch.setattr(ordered_rows.PrefetchingReader, "_prefetch_pages", lambda _, pages: requested.update(pages))
    with source.store.open_tree_for_copying() as (tree, _):
        txn, pages = tree.begin()
        with txn:
            leaves = list(tree.leaves(tree.read_root(txn.id()), b""))
            (start, _), *_, (stop, _) = some = leaves[2:-2]
            assert list(ThreadReader(txn, pages).scan(start, stop))
    # Read-ahead begins after the first two or three leaves, so that a short scan requests nothing.
    assert requested & {number for _, number in leaves} in [{number for _, number in some[at:-1]} for at in (2, 3)]


async def test_steps_take_longer_by_the_slowdown_and_all_keep_one_rate(tmp_path, autojump_clock):
    with closing(new_store(tmp_path / "store")) as store:
        for limits, factor, ends in (
            (SMALL, 1, [1, 2]),
            (SMALL, 8, [8, 16]),
            (Limits(snapshot_bytes_per_s=10), 1, [3, 6]),
        ):
            copies, start = DatabaseCopier(store, limits, factor.__int__), trio.current_time()
            for end in ends:
                began = trio.current_time()
                await trio.sleep(1)
                await copies.throttle(began, 30)
                assert trio.current_time() - start == end


async def test_a_copy_reports_its_progress(tmp_path, monkeypatch):
    source, seen = Source(tmp_path, monkeypatch), []
    copies = DatabaseCopier(source.store, SMALL)
    source.on_ready_loop_step = lambda: seen.append(copies.progress()[0].percent)
    source.file.touch()
    with copies.begin_copy("a mirror") as copy:
        await copy.write_to_file(source.file)
        copy.begin_progress_step("check", 8)(2)
        assert copies.progress() == (CopyProgress("a mirror", "check", 25),)
    assert (seen[0], seen[-1], copies.progress()) == (0, 100, ())
    assert seen == sorted(seen)
    assert len(set(seen)) > 4
