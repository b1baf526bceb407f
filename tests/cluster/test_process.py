"""Pid files name only their own process, and children end with their parent."""

import ctypes
import os
import select
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from cluster.process import (
    find_process_by_pid_file,
    open_pidfd,
    process_start_time,
    read_pid,
    remove_pid,
    write_pid,
)
from cluster.work_folder import folder_identity
from tests.polling import block_until

_PR_SET_NAME = 15


def test_pid_file_names_its_process(tmp_path: Path) -> None:
    file = tmp_path / "node-1.pid"
    write_pid(file, os.getpid())
    assert read_pid(file) == os.getpid()
    assert file.read_text() == f"{os.getpid()}\n"  # as `kill $(cat FILE)` expects
    assert not find_process_by_pid_file(file).has_exited()


def test_a_pid_file_is_removed_with_its_start_time(tmp_path: Path) -> None:
    file = tmp_path / "node-1.pid"
    write_pid(file, os.getpid())
    remove_pid(file)
    remove_pid(file)
    assert list(tmp_path.iterdir()) == []


def test_a_later_process_with_the_same_pid_is_not_named(tmp_path: Path) -> None:
    file = tmp_path / "node-1.pid"
    write_pid(file, os.getpid())
    file.with_suffix(".since").write_text(f"{os.getpid()} 1 {folder_identity(tmp_path)}\n")
    assert read_pid(file) is None


@pytest.mark.parametrize("text", ["", "12", "x y", "{pid} 1", "-1 0", "0 0", "999999999 0", "1 2 3", "\xff"])
def test_stale_or_corrupt_pid_file_names_no_process(tmp_path: Path, text: str) -> None:
    file = tmp_path / "node-1.pid"
    assert read_pid(file) is None
    file.write_text(text.format(pid=os.getpid()), encoding="latin-1")
    assert read_pid(file) is None
    assert find_process_by_pid_file(file) is None


def test_start_time_is_found_whatever_the_name_of_the_process() -> None:
    started: list[int | None] = []

    def named() -> None:
        ctypes.CDLL(None).prctl(_PR_SET_NAME, b") Z 1 \xff(", 0, 0, 0)
        started.append(process_start_time(threading.get_native_id()))

    thread = threading.Thread(target=named)
    thread.start()
    thread.join()
    own = process_start_time(os.getpid())
    assert own is not None
    assert started[0] is not None
    assert started[0] >= own


def test_a_python_without_the_function_opens_a_pidfd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    os.close(open_pidfd(os.getpid()))
    with pytest.raises(ProcessLookupError):
        open_pidfd(999_999_999)


@pytest.mark.probe
def test_zombie_is_not_alive(tmp_path: Path) -> None:
    file = tmp_path / "node-1.pid"
    with subprocess.Popen(["sleep", "600"]) as process:
        write_pid(file, process.pid)
        assert read_pid(file) == process.pid
        found = find_process_by_pid_file(file)
        assert found.send_signal(signal.SIGKILL)
        block_until(found.has_exited)
        assert not found.send_signal(signal.SIGKILL)
        assert process_start_time(process.pid) is None  # not waited for yet
        assert read_pid(file) is None


@pytest.mark.probe
def test_children_end_with_a_parent_that_is_killed() -> None:
    program = (
        "import subprocess, sys\n"
        "from cluster.process import make_parent_death_hook\n"
        "child = subprocess.Popen(['sleep', '600'], stdout=subprocess.DEVNULL, preexec_fn=make_parent_death_hook())\n"
        "print(child.pid, flush=True)\n"
        "child.wait()\n"
    )
    with subprocess.Popen([sys.executable, "-P", "-c", program], stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        child = open_pidfd(int(parent.stdout.readline()))
        try:
            parent.kill()
            assert select.select([child], [], [], 60)[0] == [child]
        finally:
            os.close(child)


def test_the_limit_of_open_files_is_raised_to_the_hard_limit() -> None:
    code = """
import resource
from cluster.process import raise_open_files_limit
_, most = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (100, most))
raise_open_files_limit()
print(resource.getrlimit(resource.RLIMIT_NOFILE) == (most, most), end="")
"""
    assert subprocess.run([sys.executable, "-P", "-c", code], check=True, stdout=subprocess.PIPE).stdout == b"True"


def test_a_fork_releases_inherited_files_without_letting_their_owners_write_to_new_files(tmp_path):
    """With `-X perf`, the interpreter itself is such an owner."""
    script = """if True:
        import fcntl, os, pathlib
        from cluster.process import release_inherited_files
        locked, kept = (os.open(name, os.O_CREAT | os.O_RDWR) for name in ("locked", "kept"))
        fcntl.flock(locked, fcntl.LOCK_EX)
        release_inherited_files({kept})
        for number in range(8):
            os.open(f"new-{number}", os.O_CREAT | os.O_RDWR)
        os.write(locked, b"stray")
        os.write(kept, b"wanted")
        fcntl.flock(os.open("locked", os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
        def first_called_afterwards(): pass
        first_called_afterwards()
        symbols = pathlib.Path(f"/tmp/perf-{os.getpid()}.map")
        text = symbols.read_text()
        symbols.unlink()
        assert "first_called_afterwards" in text
    """
    subprocess.run([sys.executable, "-X", "perf", "-c", script], cwd=tmp_path, check=True)
    assert {file.name: content for file in tmp_path.iterdir() if (content := file.read_bytes())} == {"kept": b"wanted"}
