"""After a crash a member first reads all rows, and does not crash again and again."""

import mmap
import os
import subprocess
import sys
from pathlib import Path
from signal import SIGABRT, SIGBUS, SIGKILL, SIGSEGV, SIGTERM

import pytest

from cluster.errors import Corrupt, Unavailable
from cluster.exit_codes import RoleExit
from cluster.limits import GIB, MIB
from metaraft.rows.lmdb import DATA_FILE
from metaraft.server import crash_marker
from metaraft.server.crash_marker import CRASH_SIGNALS, MARKER_FILE, PREVIOUS_MARKER_FILE, check_last_crash
from metaraft.storage import quarantine
from metaraft.storage.member_folder import store_directory
from metaraft.storage.quarantine import raise_if_quarantined
from tests.metaraft.cluster import client_of, cluster_folder, one_leader, processes_of
from tests.polling import until

pytestmark = pytest.mark.probe

PAGE_BYTES, FLAGS_AT, OFFSETS_AT, LEAF = mmap.PAGESIZE, 18, 24, 2
"""Of a page of LMDB 1.0 (`lmdb.h`, `mdb.c`: MDB_page, P_LEAF)."""

CRASH = """
import os, sys
from pathlib import Path
from metaraft.server.crash_marker import enable_crash_marker
enable_crash_marker(Path(sys.argv[1]))
os.kill(os.getpid(), int(sys.argv[2]))
"""


def crash(folder: Path, number: int) -> None:
    """Kill a process, which leaves its marker in a folder, by a signal."""
    command = [sys.executable, "-P", "-c", CRASH, str(folder), str(number)]
    assert subprocess.run(command, check=False).returncode == -number


def look(folder: Path, check: str) -> int:
    """The decision of the next start if this script is the check of all rows."""
    return check_last_crash(folder, folder, ["sh", "-c", check], "Ask for help")


def test_without_a_crash_nothing_is_checked(tmp_path: Path) -> None:
    assert look(tmp_path, "exit 70") == RoleExit.DONE
    crash(tmp_path, SIGKILL)
    assert look(tmp_path, "exit 70") == RoleExit.DONE


def test_a_crash_by_a_full_disk_is_waited_for_and_never_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(crash_marker, "describe_full_disk_risk", lambda _: "its files move")
    for _ in range(3):
        crash(tmp_path, SIGBUS)
        monkeypatch.setattr(crash_marker, "free_bytes", lambda _: MIB)
        for _ in range(2):
            with pytest.raises(Unavailable, match=r"crashed because the disk of .* was full"):
                look(tmp_path, "exit 70")
        monkeypatch.setattr(crash_marker, "free_bytes", lambda _: GIB)
        assert look(tmp_path, "exit 0") == RoleExit.DONE


@pytest.mark.parametrize("number", sorted(CRASH_SIGNALS))
def test_one_crash_is_tolerated_and_a_second_one_soon_after_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    monkeypatch.setattr(crash_marker, "describe_full_disk_risk", lambda _: "")
    crash(tmp_path, number)
    assert look(tmp_path, "exit 0") == RoleExit.DONE
    crash(tmp_path, number)
    assert look(tmp_path, "exit 0") == RoleExit.DISK
    assert look(tmp_path, "exit 70") == RoleExit.DONE  # the operator has restarted it


def test_a_second_crash_long_after_is_tolerated_too(tmp_path: Path) -> None:
    crash(tmp_path, SIGSEGV)
    assert look(tmp_path, "exit 0") == RoleExit.DONE
    os.utime(tmp_path / PREVIOUS_MARKER_FILE, (1.0, 1.0))
    crash(tmp_path, SIGSEGV)
    assert look(tmp_path, "exit 0") == RoleExit.DONE


def test_a_database_that_crashes_its_reader_is_quarantined(tmp_path: Path) -> None:
    crash(tmp_path, SIGSEGV)
    assert look(tmp_path, "kill -BUS $$") == RoleExit.DONE
    with pytest.raises(Corrupt, match="SIGSEGV, and the process that then checked its database was killed by SIGBUS"):
        raise_if_quarantined(tmp_path)


def test_if_the_quarantine_cannot_be_written_the_member_does_not_start_either(tmp_path: Path) -> None:
    crash(tmp_path, SIGSEGV)
    (tmp_path / f"{quarantine.FILE}.new").mkdir()
    for _ in range(2):
        assert look(tmp_path, "kill -BUS $$") == RoleExit.DISK


@pytest.mark.parametrize(("check", "code"), [("exit 74", 74), ("exit 70", 70), ("kill -KILL $$", 70), ("exit 78", 0)])
def test_a_check_that_failed_to_run_clears_no_crash(tmp_path: Path, check: str, code: int) -> None:
    crash(tmp_path, SIGABRT)
    assert look(tmp_path, check) == code
    assert (tmp_path / MARKER_FILE).read_bytes().startswith(b"Fatal")
    raise_if_quarantined(tmp_path)


def mislead(store: Path) -> None:
    """Make the leaves of a closed database refer far beyond the end of its file, where the map has no data. (The
    preallocated space after the last page would exist, and read as zeros.)"""
    data = store / DATA_FILE
    content = bytearray(data.read_bytes().rstrip(b"\0"))
    content += bytes(-len(content) % PAGE_BYTES)
    for page in range(2 * PAGE_BYTES, len(content), PAGE_BYTES):
        if content[page + FLAGS_AT] & LEAF:
            content[page + OFFSETS_AT : page + OFFSETS_AT + 64] = b"\xf0\xff" * 32
    data.write_bytes(content)


async def test_a_crashed_member_serves_again_and_so_does_a_lone_one_with_damaged_pages() -> None:
    with cluster_folder(members=1) as config, processes_of(config) as processes:
        async with client_of(config) as client:
            processes.start(1)
            await until(client.status, one_leader)
            processes.signal(SIGSEGV, 1)
            assert await processes.wait(1) == -SIGSEGV
            processes.start(1)
            await until(client.status, one_leader)
            assert '"event": "checked"' in processes.log(1)
            processes.signal(SIGTERM, 1)
            assert await processes.wait(1) == RoleExit.DONE
            mislead(store_directory(config, config.member[0]))
            processes.start(1)
            await until(client.status, one_leader)
            assert "repaired its metadata from its journal (StoreRot" in processes.log(1)
