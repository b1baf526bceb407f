"""The database equals its twin in memory, is consistent after every transaction, and refuses to open anything else."""

import itertools
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import lmdb
import msgspec
import pytest

from cluster.errors import Corrupt, Refused
from cluster.limits import GIB, MIB, Limits
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import Inline, Usage, VersionSelector
from metaraft.protocol.queries import QueryRequest, QueryResult
from metaraft.protocol.queries.buckets import GetBucket, GetBucketSetting, GetUsage, ListBuckets, UsageFound
from metaraft.protocol.queries.chunks import GetHolders, GetSpace
from metaraft.protocol.queries.objects import GetObject, GetParts, ListObjects, ListVersions, ObjectFound
from metaraft.protocol.queries.uploads import GetUpload, ListParts, ListStaleUploads, ListUploads
from metaraft.protocol.queries.users import GetAccessKey, GetUser, ListUsers
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR, open_file_read_only
from metaraft.rows.lock_table import folder_with_lock_table
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import APPLIED_KEY, Kind, prefix_range_end
from metaraft.snapshot.copier import DatabaseCopier
from metaraft.snapshot.snapshot_file import verify_snapshot
from metaraft.state.machine import UnknownMeaning
from metaraft.storage.database import Store
from metaraft.storage.page_tracker import save_checksums_of_copy
from metaraft.storage.quarantine import quarantine
from tests.metaraft.corruption import writing
from tests.metaraft.databases import CLUSTER, SMALL, Twin, faults_of_file, new_store, open_store, run
from tests.metaraft.metadata import COPIES, START_MS, LogEntry, ask, batch, encode, envelope, key_of, put
from tests.metaraft.tracked_rows import PAGE, page_of
from tests.metaraft.tracked_rows import overwrite as overwrite_page


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """A new database in the folder `s` of `tmp_path`."""
    with closing(new_store(tmp_path / "s")) as made:
        yield made


def answer(store: Store, query: Query) -> QueryResult:
    found: QueryResult = msgspec.msgpack.decode(
        store.run_query(encode(QueryRequest(1, query))).encoded, type=QueryResult
    )
    return found


def rows_of(store: Store) -> list[tuple[bytes, bytes]]:
    with store.reader() as rows:
        return list(rows.scan(bytes([Kind.STATE]), b"\xff"))


def put_entry(index: int, *data: bytes) -> LogEntry:
    envelopes = [
        envelope(put(f"k{place}", one), key_of(index * 100 + place), START_MS + index) for place, one in enumerate(data)
    ]
    return LogEntry(index, batch(START_MS + index, envelopes))


BUCKET = LogEntry(1, batch(START_MS, [envelope(CreateBucket("b", "o", COPIES), key_of(1), START_MS)]))


@pytest.mark.sample(every=4)
@pytest.mark.parametrize("seed", range(4))
def test_database_and_twin_are_equal_after_every_transaction(tmp_path: Path, seed: int) -> None:
    store, twin = new_store(tmp_path / "s"), Twin()
    entries = run(seed)
    for size in itertools.islice(itertools.cycle([1, 5, 2, 17]), 40):
        some = list(itertools.islice(entries, size))
        assert store.apply(some) == [twin.apply(entry) for entry in some]
        assert store.summarize().set_hash == twin.set_hash
    assert rows_of(store) == twin.rows.items()
    assert store.verify_rows().set_hash == twin.set_hash
    assert store.verify_rows().rows == len(twin.rows)
    queries: list[Query] = [GetSpace(), ListBuckets(), GetUsage("b"), ListObjects("b", delimiter="/")]
    queries += [ListVersions("b", limit=7), ListUsers(), GetBucketSetting("b1", "x"), GetAccessKey("K")]
    listed = ask(twin.rows, ListObjects("b"))
    assert answer(store, ListObjects("b")) == listed
    queries += [GetObject("b", one.key) for one in getattr(listed, "objects", ())]
    assert [answer(store, query) for query in queries] == [ask(twin.rows, query) for query in queries]
    facts = store.summarize()
    assert (facts.applied, facts.level, facts.revision) == (twin.applied, 1, twin.machine.revision())
    assert facts.state_time_ms == twin.machine.state_time_ms
    store.close()
    assert faults_of_file(tmp_path / "s") == []


@pytest.mark.parametrize("text", ["k" * 100_000, "\U0010ffff" * 2000, "a\0" * 5000])
def test_the_longest_text_in_a_command_or_query_fits_into_a_key(tmp_path: Path, text: str) -> None:
    store, twin = new_store(tmp_path / "s"), Twin()
    for entry in (BUCKET, put_entry(2, b"1", b"2")):
        store.apply([entry])
        twin.apply(entry)
    commands = [DeleteObject(text, "k"), DeleteObject("b", text), put(text, b"")]
    entry = LogEntry(3, batch(START_MS, [envelope(one, key_of(90 + n), START_MS) for n, one in enumerate(commands)]))
    assert store.apply([entry]) == [twin.apply(entry)]
    data = text.encode()
    queries: list[Query] = [
        GetBucket(text),
        GetBucketSetting("b", text),
        ListBuckets(text),
        ListBuckets(prefix=text),
        GetObject("b", text),
        GetObject("b", text, which=VersionSelector()),
        GetParts(data, (1,)),
        GetUpload("b", text, b"u" * 16),
        GetUpload("b", "k", data),
        ListParts("b", "k", data),
        ListObjects("b", text, text),
        ListObjects("b", "", "", text),
        ListVersions("b", text, text),
        ListVersions("b", "", "", text, 5),
        ListVersions("b", "", "", text, None, True),
        ListUploads("b", text, text),
        ListUploads("b", "", "", text, data),
        ListUploads("b", "", "", "k", data),
        ListStaleUploads(1, data),
        GetAccessKey(text),
        GetUser(text),
        ListUsers(text),
        GetHolders(COPIES, (data,)),
    ]
    assert [answer(store, query) for query in queries] == [ask(twin.rows, query) for query in queries]
    store.close()


def test_a_reopened_database_continues_where_it_was(tmp_path: Path) -> None:
    twin = Twin()
    new_store(tmp_path / "s").close()
    entries = run(99)
    for _ in range(6):
        store = open_store(tmp_path / "s")
        some = list(itertools.islice(entries, 20))
        assert store.apply(some) == [twin.apply(entry) for entry in some]
        assert store.sync() == store.applied == some[-1].index
        store.close()
    store = open_store(tmp_path / "s")
    assert rows_of(store) == twin.rows.items()
    assert store.summarize().set_hash == twin.set_hash
    assert (store.state_time_ms, store.level) == (twin.machine.state_time_ms, 1)
    store.close()


def test_applied_entries_are_skipped(store: Store) -> None:
    entries = list(itertools.islice(run(5), 12))
    store.apply(entries[:8])
    before = store.summarize().set_hash
    assert store.apply(entries[:8]) == [[]] * 8
    assert store.summarize().set_hash == before
    results = store.apply(entries[4:])
    assert results[:4] == [[]] * 4
    assert store.applied == 12


def test_a_gap_in_the_log_is_refused(store: Store) -> None:
    with pytest.raises(AssertionError, match="without a gap"):
        store.apply([LogEntry(2, b"")])
    assert store.applied == 0


def test_an_empty_entry_only_advances_the_applied_index(tmp_path: Path) -> None:
    store = new_store(tmp_path / "s")
    before = store.summarize().set_hash
    assert store.apply([LogEntry(1, b""), LogEntry(2, b"")]) == [[], []]
    assert (store.applied, store.summarize().set_hash) == (2, before)
    store.close()
    store = open_store(tmp_path / "s")
    assert store.applied == 2
    store.close()


def test_a_failed_transaction_has_no_effect_and_nothing_is_applied_after_it(store: Store) -> None:
    store.apply([BUCKET])
    before = rows_of(store)
    with pytest.raises(UnknownMeaning):
        store.apply([put_entry(2, b"1"), LogEntry(3, b"\xc1")])
    assert rows_of(store) == before
    assert store.applied == 1
    with pytest.raises(OSError, match="earlier failure"):
        store.apply([put_entry(2, b"1")])


def test_a_full_map_is_a_disk_error_and_leaves_the_database_consistent(tmp_path: Path) -> None:
    Store.create(tmp_path / "s", cluster_id=CLUSTER, limits=SMALL)
    store = Store.open(tmp_path / "s", cluster_id=CLUSTER, limits=Limits(map_bytes=MIB))
    store.apply([BUCKET])
    entries = [
        LogEntry(index, batch(START_MS, [envelope(put(f"{index}", b"x" * 4000), key_of(index), START_MS)]))
        for index in range(2, 1000)
    ]
    with pytest.raises(OSError, match="map_bytes"):
        list(map(store.apply, ([entry] for entry in entries)))
    applied = store.applied
    store.close()
    store = open_store(tmp_path / "s")
    assert store.verify_rows().applied == applied
    store.close()


def test_readers_see_complete_transactions_while_another_thread_applies(store: Store) -> None:
    store.apply([BUCKET, put_entry(2, b"2", b"2")])
    done = threading.Event()

    def write() -> None:
        for index in range(3, 150):
            store.apply([put_entry(index, b"%d" % index, b"%d" % index)])
        done.set()

    thread = threading.Thread(target=write)
    thread.start()
    seen = set()
    while not done.is_set():
        applied = store.applied
        with store.reader() as rows:
            found = [ask(rows, GetObject("b", key)) for key in ("k0", "k1")]
            usage = ask(rows, GetUsage("b"))
        bodies = {one.version.body for one in found if isinstance(one, ObjectFound)}
        assert len(bodies) == 1
        body = bodies.pop()
        assert isinstance(body, Inline)
        assert usage == UsageFound(Usage(2 * len(body.data), 2))
        assert int(body.data) >= applied, "what was published as applied is visible"
        seen.add(body)
    thread.join()
    assert seen


# ---- opening


def test_a_database_is_created_only_once(tmp_path: Path) -> None:
    new_store(tmp_path / "s").close()
    with pytest.raises(Refused) as raised:
        Store.create(tmp_path / "s", cluster_id=CLUSTER, limits=SMALL)
    assert raised.value.code == "StoreExists"


def test_an_interrupted_creation_starts_from_scratch(tmp_path: Path) -> None:
    left = tmp_path / "s.new"
    left.mkdir()
    (left / DATA_FILE).write_bytes(b"half of a page")
    new_store(tmp_path / "s").close()
    assert not left.exists()
    assert (tmp_path / "s").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "s" / DATA_FILE).stat().st_mode & 0o777 == 0o600


def test_opening_a_missing_database_is_refused(tmp_path: Path) -> None:
    for directory in (tmp_path, tmp_path / "nowhere"):
        with pytest.raises(Refused) as raised:
            open_store(directory)
        assert raised.value.code == "NoStore"


def test_a_database_is_open_in_one_process_at_a_time(tmp_path: Path) -> None:
    store = new_store(tmp_path / "s")
    with pytest.raises(Refused) as raised:
        open_store(tmp_path / "s")
    assert raised.value.code == "StoreInUse"
    store.close()
    open_store(tmp_path / "s").close()


def test_a_database_of_another_cluster_or_program_is_refused(tmp_path: Path) -> None:
    new_store(tmp_path / "s").close()
    with pytest.raises(Refused) as raised:
        Store.open(tmp_path / "s", cluster_id="another", limits=SMALL)
    assert raised.value.code == "WrongStore"
    (tmp_path / "t").mkdir()
    with lmdb.open(str(tmp_path / "t"), map_size=MIB, lib_version=LMDB_MAJOR) as env, env.begin(write=True) as txn:
        txn.put(b"key", b"value")
    with pytest.raises(Corrupt):
        open_store(tmp_path / "t")
    (tmp_path / "u").mkdir()
    (tmp_path / "u" / DATA_FILE).write_bytes(bytes(range(256)) * 64)
    with pytest.raises(Corrupt) as damaged:
        open_store(tmp_path / "u")
    assert damaged.value.code == "StoreRot"


@pytest.mark.exhaustive
@pytest.mark.parametrize(("address_space", "end"), [(400 * GIB, "made"), (GIB // 2, "NoAddressSpace")])
def test_the_map_fits_the_available_address_space(tmp_path: Path, address_space: int, end: str) -> None:
    program = (
        "import resource, sys\n"
        "from pathlib import Path\n"
        "from cluster.errors import Refused\n"
        "from metaraft.storage.database import Store\n"
        f"resource.setrlimit(resource.RLIMIT_AS, ({address_space}, {address_space}))\n"
        "try:\n"
        "    Store.create(Path(sys.argv[1]), cluster_id='c')\n"
        "    Store.open(Path(sys.argv[1]), cluster_id='c').close()\n"
        "    print('made')\n"
        "except Refused as error:\n"
        "    print(error.code)\n"
    )
    line = [sys.executable, "-c", program, str(tmp_path / "s")]
    assert subprocess.run(line, check=True, capture_output=True, text=True).stdout == f"{end}\n"


# ---- rot


def overwrite(directory: Path, old: bytes, new: bytes) -> None:
    """Change bytes of a closed database's file."""
    file = directory / DATA_FILE
    data = file.read_bytes()
    assert old in data
    file.write_bytes(data.replace(old, new))


def test_every_access_to_a_corrupt_row_is_an_error(tmp_path: Path) -> None:
    store = new_store(tmp_path / "s")
    store.apply([BUCKET, put_entry(2, b"good bytes", b"neighbour", b"other")])
    store.close()
    overwrite(tmp_path / "s", b"good bytes", b"bad bytes!")
    save_checksums_of_copy(tmp_path / "s" / DATA_FILE)  # as if the row had changed in memory
    store = open_store(tmp_path / "s")
    for query in (GetObject("b", "k0"), ListObjects("b")):
        with pytest.raises(Corrupt) as raised:
            answer(store, query)
        assert raised.value.code == "RowRot"
    assert isinstance(answer(store, GetObject("b", "k2")), ObjectFound)
    with pytest.raises(Corrupt):
        store.verify_rows()
    with pytest.raises(Corrupt):
        store.apply([put_entry(3, b"new")])
    store.close()


def lose_write_of_key(store: Store) -> None:
    """Overwrite `k0` until its leaf returns to a place that had it before, and then restore that place."""
    file = store.directory / DATA_FILE
    for index in range(store.applied + 1, store.applied + 60):
        before = file.read_bytes()
        store.apply([put_entry(index, content := b"balance %03d" % index)])
        place = file.read_bytes().index(content) // PAGE
        if b"balance" in (old := page_of(before, place)):
            return overwrite_page(file, place, old)
    raise AssertionError("no leaf has returned to its place")


def fill_other_leaves(store: Store, key_prefix: str) -> None:
    others = [envelope(put(f"{key_prefix}{n}", bytes(PAGE // 3)), key_of(10_000 + n), START_MS) for n in range(200)]
    store.apply([BUCKET, LogEntry(2, batch(START_MS, others))])


def test_no_query_command_or_scrub_accepts_a_page_whose_write_was_lost(tmp_path: Path) -> None:
    with closing(new_store(tmp_path / "s")) as store:
        fill_other_leaves(store, "a")
        lose_write_of_key(store)
        for query in (GetObject("b", "k0"), ListObjects("b")):
            with pytest.raises(Corrupt, match="last written"):
                answer(store, query)
        with pytest.raises(Corrupt, match="last written"):
            store.scrub.scrub_next_rows(60)
        with pytest.raises(Corrupt, match="last written"):
            store.execute([put_entry(store.applied + 1, b"new")])


@pytest.mark.parametrize(("key_prefix", "error"), [("z", "returns entry"), ("a", "checksum of all rows")])
async def test_no_copy_with_a_page_whose_write_was_lost_is_accepted(tmp_path, key_prefix, error):
    """If the other keys follow `k0`, the outdated leaf also has the applied index and the set hash."""
    (file := tmp_path / "copy").touch()
    with closing(new_store(tmp_path / "s")) as store:
        fill_other_leaves(store, key_prefix)
        lose_write_of_key(store)
        with DatabaseCopier(store, SMALL).begin_copy("a compaction") as copy, pytest.raises(Corrupt, match=error):
            verify_snapshot(file, await copy.write_to_file(file))


def test_an_error_that_a_changing_page_causes_counts_as_damage(tmp_path, monkeypatch):
    def apply_on_changing_page(_batch):
        store._rows.get(APPLIED_KEY)
        overwrite_page(tmp_path / "s" / DATA_FILE, store._tracker._pages.commit.root[1], bytes(PAGE))
        raise AssertionError

    with closing(new_store(tmp_path / "s")) as store:
        monkeypatch.setattr(store._machine, "apply", apply_on_changing_page)
        with pytest.raises(Corrupt, match="last written"):
            store.apply([BUCKET])


def test_reading_all_rows_detects_a_missing_one(tmp_path: Path) -> None:
    store = new_store(tmp_path / "s")
    store.apply([BUCKET, put_entry(2, b"1", b"2")])
    store.close()
    with writing(tmp_path / "s") as txn:
        cursor = txn.cursor()
        assert cursor.set_range(bytes([Kind.VERSION]))
        assert cursor.delete()
    store = open_store(tmp_path / "s")
    with pytest.raises(Corrupt) as raised:
        store.verify_rows()
    assert raised.value.code == "SetHashWrong"
    store.close()


def test_a_copied_twin_is_independent(tmp_path: Path) -> None:
    rows = MemoryRows()
    rows.put(b"\x20a", b"1")
    copy = rows.copy()
    copy.put(b"\x20a", b"2")
    copy.insert(b"\x20b", b"3")
    assert rows.items() == [(b"\x20a", b"1")]
    assert len(copy) == 2
    copy.delete(b"\x20b")
    copy.put(b"\x20a", b"1")
    assert copy.set_hash == rows.set_hash != 0
    assert copy.first(b"\x20", prefix_range_end(b"\x20")) == (b"\x20a", b"1")
    rows.delete(b"\x20a")
    assert rows.set_hash == 0
    assert rows.first(b"", b"\xff") is None


def test_space_is_preallocated_after_the_last_page_and_again_when_half_is_used(tmp_path: Path) -> None:
    limits = Limits(map_bytes=64 * MIB, preallocate_bytes=MIB)
    Store.create(tmp_path / "s", cluster_id=CLUSTER, limits=limits)
    store = Store.open(tmp_path / "s", cluster_id=CLUSTER, limits=limits)
    file = tmp_path / "s" / DATA_FILE
    store.preallocate()
    first = file.stat()
    assert first.st_blocks * 512 >= store.summarize().used_bytes + MIB
    store.preallocate()
    assert file.stat().st_size == first.st_size
    store.apply([BUCKET])
    index = 2
    while store.summarize().used_bytes <= first.st_size - MIB // 2:
        store.apply([put_entry(index, b"x" * 4000, b"y" * 4000, b"z" * 4000)])
        index += 1
    store.preallocate()
    assert file.stat().st_blocks * 512 >= store.summarize().used_bytes + MIB
    store.close()
    again = Store.open(tmp_path / "s", cluster_id=CLUSTER, limits=limits)
    assert again.verify_rows().applied == index - 1
    again.close()
    assert faults_of_file(tmp_path / "s") == []


def test_a_quarantined_database_is_refused_until_it_is_replaced(tmp_path: Path) -> None:
    new_store(tmp_path / "s").close()
    quarantine(tmp_path / "s", "its rows differ")
    with pytest.raises(Corrupt, match="its rows differ") as refused:
        open_store(tmp_path / "s")
    assert refused.value.code == "StoreCondemned"
    shutil.rmtree(tmp_path / "s")
    new_store(tmp_path / "s").close()
    quarantine(tmp_path / "nowhere", "a disk that is gone")  # does nothing


@pytest.mark.parametrize("reading", [True, False])
def test_a_reader_that_died_counts_only_if_it_was_in_a_transaction(store: Store, tmp_path: Path, reading: bool) -> None:
    program = (
        "import lmdb, os, sys\n"
        "database = lmdb.open(sys.argv[1], readonly=True, max_spare_txns=1, lib_version=1)\n"
        "with database.begin():\n"
        f"    {reading} and os._exit(0)\n"
        "os._exit(0)\n"
    )
    with folder_with_lock_table(tmp_path / "s", store.lock_table) as linked:
        subprocess.run([sys.executable, "-c", program, linked], check=True, pass_fds=[store.lock_table])
    assert [store.release_dead_readers(), store.release_dead_readers()] == [reading, False]


@pytest.mark.parametrize("fits", [True, False])
def test_the_kernel_reads_ahead_only_while_all_rows_are_read_and_fit_into_memory(tmp_path, monkeypatch, fits):
    monkeypatch.setattr("metaraft.rows.lmdb.memory_bytes", lambda: GIB * fits)

    def reads_ahead():
        maps = Path("/proc/self/smaps").read_text().partition(str(tmp_path / "s" / "data.mdb"))[2]
        return "rr" not in re.search("VmFlags:(.*)", maps)[1].split()

    store = new_store(tmp_path / "s")
    assert not reads_ahead()
    with store._read_ahead:
        store.scrub.scrub_next_rows(1.0)
        assert reads_ahead() == fits
    assert not reads_ahead()
    store.close()
    with open_file_read_only(tmp_path / "s" / DATA_FILE):
        assert reads_ahead() == fits


@pytest.mark.parametrize(("drive_gib", "map_gib"), [(100, 1024), (3000, 6000), (1 << 20, 16 * 1024)])
def test_the_map_follows_the_size_of_the_drive(tmp_path, monkeypatch, drive_gib, map_gib):
    Store.create(tmp_path / "s", cluster_id=CLUSTER, limits=SMALL)
    usage = shutil.disk_usage(tmp_path)._replace(total=drive_gib * GIB)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage)
    with closing(Store.open(tmp_path / "s", cluster_id=CLUSTER)) as store:
        assert store.map_bytes == map_gib * GIB
