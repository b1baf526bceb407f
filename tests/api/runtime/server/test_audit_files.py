"""The copies of an audit log in the folders of a server."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import msgspec
import pytest

from api.runtime.server import audit_files
from api.runtime.server.audit_files import AuditFiles
from cluster.config import FILE_NAME
from cluster.work_folder import DRIVES_FILE, RUN_NAME, ServerFolder


class Server:
    def __init__(self, root):
        self.work, self.folders, self.lines = root / "trilith-run-0/work", [root / name for name in "abc"], []
        (self.work / RUN_NAME).mkdir(parents=True)
        for folder in self.folders:
            self.mount(folder)
        self.use("abc")
        self.files = AuditFiles(self.work / "home/audit/api.jsonl", str(self.work), "audit")

    def mount(self, folder):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        (folder / FILE_NAME).touch()

    def use(self, names):
        listed = [ServerFolder(str(one), (), one.name in names) for one in self.folders]
        (self.work / DRIVES_FILE).write_bytes(msgspec.json.encode(listed))

    def write(self, count=1):
        for _ in range(count):
            self.lines.append(b'{"time":"2026-01-01T00:00:%02d.000Z"}\n' % len(self.lines))
            self.files.append(self.lines[-1])

    def read(self, folder):
        return b"".join(one.read_bytes() for one in sorted(folder.glob("audit/*"), reverse=True))


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path)


@pytest.mark.parametrize("bytes_max", [100, 10_000])
def test_a_new_drive_and_one_that_was_away_get_all_lines_without_an_additional_request(server, monkeypatch, bytes_max):
    monkeypatch.setattr(audit_files, "FILE_BYTES_MAX", bytes_max)
    server.write(4)
    server.use("c")
    server.write(6)
    assert not server.files.has_outdated_log_copy
    server.mount(server.folders[0])
    server.use("abc")
    assert server.files.has_outdated_log_copy
    server.files.append(b"")
    assert not server.files.has_outdated_log_copy
    assert {*map(server.read, server.folders)} == {b"".join(server.lines)}


def test_no_line_goes_to_a_mount_point_without_its_drive(server):
    server.write()
    shutil.rmtree(server.folders[0])
    server.folders[0].mkdir()
    server.write()
    assert not any(server.folders[0].iterdir())
    assert server.read(server.folders[1]) == b"".join(server.lines)


def test_lines_that_only_one_copy_has_are_kept(server):
    for names in ("abc", "a", "b", "abc"):  # both files have the same size at the end
        server.use(names)
        server.write()
    first, only_a, only_b, last = server.lines
    assert (server.folders[0] / "audit/api.jsonl").read_bytes() == first + only_b + last
    assert [one.read_bytes() for one in server.folders[0].glob("audit/*.other-*")] == [first + only_a]


def test_a_drive_that_hangs_holds_up_no_other_and_catches_up(server, monkeypatch):
    def append(file, lines):
        assert not file.is_relative_to(server.folders[0]) or thawed.wait(60)
        usual(file, lines)

    thawed, usual = threading.Event(), audit_files._append_lines_to_file
    monkeypatch.setattr(audit_files, "_append_lines_to_file", append)
    monkeypatch.setattr(audit_files, "WAIT_S", 0.3)
    server.write(3)
    thawed.set()
    monkeypatch.setattr(audit_files, "WAIT_S", 60)
    for thread in server.files._threads.values():
        thread.join()
    server.write()
    assert {*map(server.read, server.folders)} == {b"".join(server.lines)}


def test_a_call_may_overlap_with_a_cancelled_one(tmp_path):
    files = Server(tmp_path).files

    def mark(_):
        with suppress(OSError):  # the other call is using all drives
            files.change_marks(["running"], [])

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(mark, range(200)))
    assert files.change_marks([], ["running"]) == {"running"}
