"""A copy of a disk that is in use has each chunk that was not deleted meanwhile, whenever each file was read."""

import errno
from contextlib import closing
from random import Random

import pytest

from chunkd.store import compaction, pack_writer, packs
from chunkd.store import store as store_module
from cluster.limits import KIB, Timings
from tests.chunkd.chunk_files import as_chunk, compact, put, read, set_revision
from tests.chunkd.daemon import open_disk
from tests.chunkd.modelled_disk import UnsyncedDisk
from tests.seeded import random_bytes

NO_TRASH = Timings(trash_s=0)


def history(root, random):
    """The files and the chunks of a disk after each of many changes."""
    stored, folder = {}, root / "disk"
    for _ in range(2):
        with closing(open_disk(root, UnsyncedDisk(), packs=True, timings=NO_TRASH)) as store:
            set_revision(store, 1)
            for _ in range(20):
                chunks = [as_chunk(random.randbytes(random.choice([700, 3000]))) for _ in range(4)]
                assert not any(store.put_many(chunks, 1))
                stored |= {name: bytes(data) for name, data, *_ in chunks}
                store.delete(deleted := random.sample([*stored][-12:], 3), 9)
                stored = {name: data for name, data in stored.items() if name not in deleted}
                for _ in range(random.randint(0, 2)):
                    store.compact()
                if random.random() < 0.2:
                    store.run_maintenance()
                paths = sorted([folder / "format", *folder.glob("packs/*")])
                yield {path.relative_to(folder): path.read_bytes() for path in paths}, stored.copy()
            assert store.compaction.usage().compactions


@pytest.mark.sample(every=8, rest="soak")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 30))])
def test_files_of_different_times_have_all_unchanged_chunks(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(pack_writer, "PACK_BYTES_MAX", 64 * KIB)
    monkeypatch.setattr(compaction, "STEP_BYTES", 6 * KIB)
    monkeypatch.setattr(packs, "SAVE_CHANGES_MIN", 1)
    states = list(history(tmp_path, random := Random(seed)))
    for number in range(20):
        during = states[random.randrange(len(states)) :][: random.choice([3, 10, 40])]
        (tmp_path / str(number) / "packs").mkdir(parents=True)
        for path in during[0][0]:
            if (content := random.choice(during)[0].get(path)) is not None:
                (tmp_path / str(number) / path).write_bytes(content)
        unchanged = dict(during[0][1].items() & during[-1][1].items())
        for refusal in (OSError(errno.EROFS, "injected"), None, None):
            monkeypatch.setattr(store_module, "predict_write_error", lambda _, refusal=refusal: refusal)
            with closing(open_disk(tmp_path, UnsyncedDisk(), name=str(number), wall=lambda: 4e9)) as store:
                compact(store)
                store.run_maintenance()
                assert all(store.has_chunks([*unchanged]))
                assert {name: read(store, name) for name in unchanged} == unchanged


@pytest.mark.parametrize("end", ["day", "full", "deleted"])
def test_a_compacted_pack_stays_while_a_copy_may_need_it(tmp_path, end):
    now = 1e9
    with closing(open_disk(tmp_path, UnsyncedDisk(), packs=True, timings=NO_TRASH, wall=lambda: now)) as store:
        set_revision(store, 1)
        kept, deleted = put(store, b"kept"), put(store, bytes(1000))
        (pack,) = tmp_path.glob("disk/packs/*.pack")
        store.delete([deleted], 9)
        compact(store)
    now += 86_400
    with closing(open_disk(tmp_path, UnsyncedDisk(), timings=NO_TRASH, wall=lambda: now)) as store:
        set_revision(store, 1)
        compact(store)
        assert (pack.exists(), store.has_chunks([kept, deleted])) == (True, [True, False])
        now += 3600 * (end == "day")
        store.capacity.set(int(end == "full"))
        store.delete([kept] * (end == "deleted"), 9)
        compact(store)
        assert (pack.exists(), store.has_chunks([kept])) == (False, [end != "deleted"])


def test_deleted_chunks_whose_bytes_exist_come_back(tmp_path):
    with closing(open_disk(tmp_path, UnsyncedDisk(), packs=True)) as store:
        set_revision(store, 1)
        wanted = {put(store, data): data for data in map(random_bytes, (5000, 300_000))}
        store.delete([*wanted, put(store, b"unwanted")], 9)
        assert store.undelete([*wanted, (1, bytes(32))]) == [True, True, False]
    with closing(open_disk(tmp_path)) as store:
        assert ({name: read(store, name) for name in wanted}, store.count) == (wanted, 2)
