"""The rules of the simulated machine. `python -m tests.chaos.sim.machine_rules FOLDER` checks them all."""

import errno
import fcntl
import os
import posix
import signal
import socket
import sys
import threading
import time
import traceback
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path

import lmdb

from chaos.sim.machine import databases, files, programs, sockets, threads
from chaos.sim.machine.drives import Drive
from chaos.sim.machine.network import NETWORK, SILENCE_S_MAX
from chaos.sim.machine.scheduler import WORLD, Host
from cluster.disk import sync_directory, write_file
from cluster.process import raise_open_files_limit


def new_drive():
    number = len(NETWORK.hosts)
    host = NETWORK.hosts[f"10.0.{number // 256}.{number % 256}"] = Host(
        f"host-{number}", f"10.0.{number // 256}.{number % 256}"
    )
    return files.mount(Drive(Path(sys.argv[1], host.name), Path(sys.argv[1], "attic", host.name), host, 0.001))


def after_power_cuts(work, look):
    """All that `look` finds in a folder after `work` and a power cut, in many trials."""
    found = set()
    for _ in range(60):
        work(drive := new_drive())
        programs.cut_power(drive.host)
        found.add(look(drive.folder))
    return found


def contents(folder):
    return " ".join(f"{file.name}={file.read_text()}" for file in sorted(folder.rglob("*")) if file.is_file())


@contextmanager
def fails_with(code):
    found = None
    try:
        yield
    except OSError as error:
        found = error.errno
    assert found == code


def rule_only_synced_bytes_survive_and_sectors_tear():
    def work(drive):
        write_file(drive.folder / "a", 1024 * b"o")
        with (drive.folder / "a").open("r+b") as file:
            file.write(1024 * b"n")

    found = after_power_cuts(work, lambda folder: (folder / "a").read_text()[::512])
    assert {"oo", "nn"} < found <= {"oo", "nn", "on", "no"}, found


def rule_a_rename_is_atomic_and_needs_the_sync_of_its_folder():
    def work(drive):
        write_file(drive.folder / "a", b"old")
        write_file(drive.folder / "b", b"new")
        (drive.folder / "b").replace(drive.folder / "a")

    assert after_power_cuts(work, contents) == {"a=old b=new", "a=new"}
    assert after_power_cuts(lambda drive: (work(drive), sync_directory(drive.folder)), contents) == {"a=new"}


def rule_a_removed_file_may_return_and_a_new_folder_may_vanish():
    def work(drive):
        write_file(drive.folder / "a", b"1")
        (drive.folder / "a").unlink()
        (drive.folder / "inner").mkdir()
        write_file(drive.folder / "inner" / "b", b"2")

    assert after_power_cuts(work, contents) == {"", "a=1", "b=2", "a=1 b=2"}


def rule_a_second_sync_does_not_store_what_a_failed_one_has_lost():
    def work(drive):
        write_file(drive.folder / "a", b"old")
        drive.failing_syncs = 1
        with (drive.folder / "a").open("r+b", buffering=0) as file:
            file.write(b"new")
            with fails_with(errno.EIO):
                os.fsync(file)
            os.fsync(file)
        assert contents(drive.folder) == "a=new"

    assert after_power_cuts(work, contents) == {"a=old"}


def rule_a_full_drive_takes_a_part_of_a_write():
    (drive := new_drive()).free_bytes = 2
    with fails_with(errno.ENOSPC):
        (drive.folder / "a").write_text("abc")
    assert contents(drive.folder) == "a=ab"


def rule_a_database_may_lose_only_its_last_commit():
    def work(drive):
        with lmdb.open(str(drive.folder), metasync=False) as database:
            for value in (b"1", b"2", b"3"):
                with database.begin(write=True) as rows:
                    rows.put(b"key", value)

    def look(folder):
        with lmdb.open(str(folder)) as database, database.begin() as rows:
            return rows.get(b"key")

    assert after_power_cuts(work, look) == {b"2", b"3"}


def rule_a_pause_stops_a_process_and_a_kill_releases_its_locks_without_running_it():
    drive, events = new_drive(), []

    def main():
        fcntl.flock(os.open(drive.folder, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        _held = lmdb.open(str(drive.folder)).begin(write=True)
        try:
            while not threading.Event().wait(1):
                events.append("tick")
        finally:
            events.append("finally")

    for _ in range(2):
        process = WORLD.start_process("holder", drive.host, main)
        for number, ticks in ((signal.SIGCONT, 1), (signal.SIGSTOP, 0), (signal.SIGCONT, 2), (signal.SIGKILL, 0)):
            WORLD.send_signal(process, number)
            time.sleep(1.5)
            assert events == ["tick"] * ticks
            events.clear()


def rule_the_end_of_a_process_spares_the_descriptors_that_it_has_given_up():
    drive, passed = new_drive(), []

    def main():
        passed.append(os.open(drive.folder, os.O_RDONLY))
        with fails_with(errno.EISDIR):
            drive.folder.read_bytes()
        threading.Event().wait()

    process = WORLD.start_process("reader", drive.host, main)
    time.sleep(1)
    os.close(passed.pop())  # as a finalizer may
    reused = [posix.open(drive.folder, os.O_RDONLY) for _ in range(2)]
    WORLD.send_signal(process, signal.SIGKILL)
    time.sleep(1)
    assert [files.drive_of_file(fd) for fd in reused] == [drive, drive]


def rule_a_cut_link_holds_bytes_back_until_the_keep_alive_ends():
    def echo():
        with socket.create_server(("", 7)) as listener, listener.accept()[0] as peer, suppress(OSError):
            while data := peer.recv(10):
                peer.send(data)
        return 0

    WORLD.start_process("echo", host := new_drive().host, echo)
    NETWORK.send_keepalives()
    client = socket.create_connection((host.address, 7))
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    NETWORK.delays_s[host, WORLD.process.host], began = inf, WORLD.now
    WORLD.call_later(2, NETWORK.delays_s.clear)
    client.send(b"a")
    assert (client.recv(10), round(WORLD.now - began)) == (b"a", 2)
    time.sleep(1)
    programs.cut_power(host)
    with fails_with(errno.ETIMEDOUT):
        client.recv(10)
    assert round(WORLD.now - began) == 3 + SILENCE_S_MAX


if __name__ == "__main__":
    sys.excepthook = lambda *error: (traceback.print_exception(*error), posix._exit(1))
    raise_open_files_limit()
    for part in (threads, files, sockets, databases):
        part.install()
    for rule in [rule for name, rule in globals().items() if name.startswith("rule_")]:
        WORLD.random.seed(1)
        rule()
    posix._exit(0)
