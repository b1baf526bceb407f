"""The database after kill -9 and after corruption: correct rows or an error, never wrong rows; and a sync reaches the
disk."""

import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from metaraft.rows.lmdb import DATA_FILE
from tests.metaraft.databases import Twin, faults_of_file, new_store, open_store, run

pytestmark = pytest.mark.probe

CHILD = [sys.executable, "-m", "tests.metaraft.storage.database_child"]


def test_a_killed_writer_leaves_a_consistent_database_with_all_reported_entries(tmp_path: Path) -> None:
    seed, random = 31, Random(31)
    directory = tmp_path / "s"
    new_store(directory).close()
    twin, entries = Twin(), run(seed)
    for _ in range(5):
        with subprocess.Popen([*CHILD, "write", str(directory), str(seed)], stdout=subprocess.PIPE, text=True) as child:
            assert child.stdout is not None
            reported = 0
            for _ in range(random.randrange(2, 40)):
                reported = int(child.stdout.readline())
            child.send_signal(signal.SIGKILL)
        assert faults_of_file(directory) == []
        store = open_store(directory)
        assert store.applied >= reported > 0
        while twin.applied < store.applied:
            twin.apply(next(entries))
        assert store.verify_rows().set_hash == twin.set_hash == store.summarize().set_hash
        store.close()


def test_a_reported_sync_was_a_sync_of_the_file_in_the_kernel(tmp_path: Path) -> None:
    strace = shutil.which("strace")
    assert strace is not None, "this test needs strace: apt-get install strace"
    trace = tmp_path / "trace"
    tracing = [strace, "-f", "-y", "--trace=write,fsync,fdatasync,msync", "-o", str(trace)]
    subprocess.run([*tracing, *CHILD, "sync", str(tmp_path / "s")], stdout=subprocess.DEVNULL, check=True, timeout=300)
    _, _, after = trace.read_text().partition('"syncing')
    between, reported, _ = after.partition('"synced')
    assert reported
    assert re.search(rf"\b(fsync|fdatasync)\(\d+<[^>]*/{DATA_FILE}>\) += 0\n", between), between


def test_a_flipped_bit_is_detected_or_harmless(tmp_path: Path) -> None:
    done = subprocess.run(
        [*CHILD, "flip", str(tmp_path / "s"), "7", "300"], stdout=subprocess.PIPE, text=True, check=True, timeout=300
    )
    harmless, noticed, wrong, died = map(int, done.stdout.split())
    assert wrong == 0
    assert harmless + noticed + died == 300
    assert died <= noticed // 10
    assert noticed > 20, "not all of the file is free pages"
