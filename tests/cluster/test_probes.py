"""Watching files and drives at rest."""

import errno
import os
from unittest.mock import Mock

import pytest

from cluster.probes import WatchedFiles, check_drive_readable


@pytest.mark.parametrize("change", ["write", "replace", "delete", "create"])
def test_each_change_of_a_watched_folder_is_noticed(tmp_path, change):
    (file := tmp_path / "file").write_text("old")
    os.utime(tmp_path, (0, 0))
    watched = WatchedFiles()
    assert watched.have_changed()
    watched.watch([tmp_path, file, tmp_path / "absent"])
    assert not watched.have_changed()
    if change in ("replace", "create"):
        (tmp_path / "absent").write_text("new")
    if change == "replace":
        (tmp_path / "absent").replace(file)
    elif change != "create":
        file.write_text("longer") if change == "write" else file.unlink()
    assert watched.have_changed()
    watched.close()


def test_only_a_drive_that_delivers_no_file_is_dead(tmp_path, monkeypatch):
    files, bad = [tmp_path / "a", tmp_path / "b"], OSError(errno.EIO, "Input/output error")
    check_drive_readable(files)
    for file in files:
        file.write_text("content")
    monkeypatch.setattr(os, "pread", Mock(side_effect=[bad, b"c", bad, bad]))
    check_drive_readable(files)
    with pytest.raises(OSError, match="Input/output"):
        check_drive_readable(files)
