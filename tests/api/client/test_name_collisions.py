"""Names that a file system takes for the same file. `tests/laptop/scenario.py` tries the real file systems."""

import os
import sys

import pytest

from api.cli.objects.sync import SyncOptions, SyncResult, _delete_extra_files
from api.cli.objects.sync_safeguards import ProtectedFolders
from api.client import names
from cluster.errors import Refused
from trilith._client.name_collisions import NameCollisionGuard, fold_case_and_unicode

COMPOSED, DECOMPOSED = "caf\u00e9", "cafe\u0301"


@pytest.fixture
def spellings(tmp_path, monkeypatch):
    """For a folder that ignores case and Unicode form."""
    monkeypatch.setattr(
        os.path, "lexists", lambda path: fold_case_and_unicode(path) in map(fold_case_and_unicode, tmp_path.rglob("*"))
    )
    return NameCollisionGuard(tmp_path)


@pytest.mark.parametrize(("first", "second"), [("A", "a"), ("D/a", "d/a"), (DECOMPOSED, COMPOSED)])
def test_a_second_key_for_one_file_is_refused(tmp_path, spellings, first, second):
    spellings.reserve_path(first)
    file = tmp_path / first
    file.parent.mkdir(exist_ok=True)
    file.touch()
    with pytest.raises(Refused, match="another spelling"):
        spellings.reserve_path(second)
    NameCollisionGuard(tmp_path).reserve_path(first)


def test_a_file_that_is_listed_in_another_unicode_form_is_updated_and_not_deleted(tmp_path, spellings):
    (tmp_path / DECOMPOSED).touch()
    spellings.reserve_path(COMPOSED)
    (tmp_path / COMPOSED).hardlink_to(tmp_path / DECOMPOSED)
    (tmp_path / COMPOSED.upper()).touch()
    _delete_extra_files(
        tmp_path,
        [tmp_path / COMPOSED],
        ProtectedFolders(tmp_path, (), force=False),
        SyncOptions(checksum=False, delete=True, plan=False),
        SyncResult(),
    )
    assert {*os.listdir(tmp_path)} == {COMPOSED, DECOMPOSED}


@pytest.mark.parametrize("path", [r"C:\in\a", "C:/in/a", "c:a", r".\a", r"in\a", r"\\nas\share\a"])
def test_drives_and_backslashes_make_a_path_only_on_windows(monkeypatch, path):
    assert not names.is_local_path(path)
    with monkeypatch.context() as windows:
        windows.setattr(sys, "platform", "win32")
        assert [*map(names.is_local_path, (path, f"box/{path}", f"s3://box/{path}"))] == [True, False, False]
        assert names.copy_destination(names.parse_name("box"), names.with_forward_slashes(path)).key == "a"
