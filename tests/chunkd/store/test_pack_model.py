"""Packs against a dictionary: puts, deletions, compactions, restarts, a full disk and failed syncs in a random order,
with a crash after each system call. Nothing that was acknowledged is lost, and nothing that is listed is damaged."""

import errno
import shutil
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest

from chunkd.store import compaction, pack_writer, packs
from chunkd.store.layout import LARGE_RECORDS_FORMAT, PACKS_FORMAT, read_format
from chunkd.store.pack_folder import PackFolder
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import KIB
from tests.chunkd.chunk_files import as_chunk, compact, read, set_revision
from tests.chunkd.daemon import open_disk
from tests.chunkd.modelled_disk import ModelledDisk, UnsyncedDisk

SMALL_RECORD_BYTES = 10_000


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    monkeypatch.setattr(pack_writer, "PACK_BYTES_MAX", 96 * KIB)
    monkeypatch.setattr(compaction, "STEP_BYTES", 16 * KIB)
    monkeypatch.setattr(compaction, "SMALL_BYTES", 24 * KIB)
    monkeypatch.setattr(compaction, "SMALL_PACKS_MAX", 1)
    monkeypatch.setattr(packs, "SAVE_CHANGES_MIN", 1)
    monkeypatch.setattr(pack_writer, "_JOINED_BYTES_MAX", 2 * SMALL_RECORD_BYTES)
    monkeypatch.setattr(pack_writer, "PACKED_BYTES_MAX", SMALL_RECORD_BYTES)
    monkeypatch.setattr(packs, "PACKED_BYTES_MAX", SMALL_RECORD_BYTES)
    monkeypatch.setattr("chunkd.store.store.is_on_spinning_drive", lambda _: True)


class Run:
    """One random history. `stored` has the acknowledged chunks. `states` crash states are checked after each call."""

    def __init__(self, root: Path, seed: int, states: int) -> None:
        self.root, self.random, self.states = root, Random(seed), states
        chunks = [as_chunk(self.random.randbytes(self.random.choice([1, 700, 5000, 13_000]))) for _ in range(20)]
        self.chunks = {chunk[0]: chunk for chunk in chunks}
        self.stored, self.crashes, self.now = set(), [], 1e9
        open_disk(root, UnsyncedDisk()).close()
        self.boot()

    def run(self, steps: int) -> None:
        weights = {self.put: 8, self.delete: 5, self.compact: 6, self.wait: 2, self.upkeep: 2, self.fill: 2}
        weights |= {self.fail_sync: 1, self.restart: 1, self.cut_power: 1}
        try:
            for action in self.random.choices(list(weights), list(weights.values()), k=steps):
                with suppress(Unavailable):
                    action()
                assert self.listed(self.store) == self.stored
                if self.store.health.state != "ok":
                    self.restart()
                while self.crashes:
                    self.check_crash(*self.crashes.pop())
        finally:
            self.store.close()

    def put(self):
        names = self.random.sample(list(self.chunks), self.random.randint(1, 5))
        errors = self.store.put_many([self.chunks[name] for name in names], 1)
        self.stored |= {name for name, error in zip(names, errors, strict=True) if error is None}

    def delete(self):
        names = self.random.sample(list(self.chunks), self.random.randint(1, 8))
        self.stored -= set(names)
        assert all(self.store.delete(names, 100))

    def compact(self):
        for _ in range(self.random.randint(1, 4)):
            self.store.compact()

    def wait(self):
        self.now += self.random.choice([100_000, 3_000_000])

    def upkeep(self):
        self.store.run_maintenance()

    def fill(self):
        self.disk.pages_left = self.random.choice([0, 0, 2, 6]) if self.disk.pages_left is None else None

    def fail_sync(self):
        self.disk.sync_error = self.random.choice([errno.EIO, errno.ENOSPC])

    def restart(self):
        self.store.close()
        self.start()

    def cut_power(self):
        files = self.crash_state()
        self.store.close()
        self.write_state(files, "disk")
        self.boot()

    def boot(self):
        self.disk = ModelledDisk(self.root / "disk")
        self.disk.after_call = lambda: self.crashes.extend(
            (self.crash_state(), set(self.stored)) for _ in range(self.states)
        )
        self.start()

    def start(self):
        self.store = open_disk(self.root, self.disk, packs=True, wall=lambda: self.now)
        set_revision(self.store, 1)
        listed = self.listed(self.store)
        assert listed >= self.stored
        self.stored = listed  # a lost mark leaves an orphan, on which the steward may then rely

    def crash_state(self):
        choices = list(self.disk.files.crash_outcomes(self.random, 4))
        return self.disk.files.contents_after_crash(self.random.choice(choices))

    def write_state(self, files, name):
        shutil.rmtree(self.root / name, ignore_errors=True)
        for folder in ("temp", "trash", "quarantine", "space-1", "packs"):
            (self.root / name / folder).mkdir(parents=True)
        for path, content in files.items():
            (self.root / name / path.relative_to(self.root / "disk")).write_bytes(content)

    def check_crash(self, files, stored):
        self.write_state(files, "crashed")
        large_ids = [name[1] for name, chunk in self.chunks.items() if len(chunk.data) > SMALL_RECORD_BYTES]
        for pack in (content for path, content in files.items() if path.suffix == ".pack"):
            needed = LARGE_RECORDS_FORMAT if any(one in pack for one in large_ids) else PACKS_FORMAT
            assert read_format(self.root / "crashed").format >= needed
        with closing(open_disk(self.root, UnsyncedDisk(), name="crashed", wall=lambda: self.now + 1e7)) as store:
            assert self.listed(store) >= stored
            compact(store)
            assert self.listed(store) >= stored

    def listed(self, store):
        names = {name for name, has in zip(self.chunks, store.has_chunks(list(self.chunks)), strict=True) if has}
        assert store.count == len(names)
        assert all(read(store, name) == self.chunks[name][1] for name in names)
        return names


@pytest.mark.parametrize("seed", range(3))
def test_packs_behave_like_a_dictionary(tmp_path, seed):
    Run(tmp_path, seed, states=0).run(150)


def test_a_crash_after_any_call_loses_nothing(tmp_path):
    Run(tmp_path, 1, states=1).run(80)


@pytest.mark.exhaustive
@pytest.mark.sample(every=7, rest="soak")
@pytest.mark.parametrize("seed", range(10, 30))
def test_many_crash_states_lose_nothing(tmp_path, seed):
    Run(tmp_path, seed, states=2).run(150)


def punch_at_once(folder, pack, holes):
    with folder._open_or_create(folder.layout.pack_path(pack.id)) as fd:
        for start, end in holes:
            folder.disk.punch_hole(fd, start, end - start)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "mutant",
    [
        (ModelledDisk, "fdatasync", lambda disk, fd: disk._paths[fd].suffix == ".pack" or disk.fsync(fd)),
        (ModelledDisk, "sync_directory", lambda disk, path: path.name == "packs" or disk._sync(path / "temp", path)),
        (PackFolder, "_punch_holes", punch_at_once),
    ],
    ids=["no sync of a pack", "no sync of the folder", "holes before their marks"],
)
def test_the_model_finds_a_broken_rule(tmp_path, monkeypatch, mutant):
    monkeypatch.setattr(*mutant)
    with pytest.raises((AssertionError, Corrupt, Refused)):
        [Run(tmp_path / str(seed), seed, states=2).run(150) for seed in range(10, 30)]
