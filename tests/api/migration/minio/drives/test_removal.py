"""A move removes exactly the files of its keys, also after a kill between two drives."""

import msgspec
import pytest

from api.migration.minio.drives.removal import (
    MoveJournal,
    lock_minio_out_of_drives,
    remove_moved_batch_files,
    replay_removal_journals,
    restore_minio_access_to_drives,
)
from api.migration.minio.drives.survey import compute_minio_data_fingerprint, scan_minio_drives
from api.migration.minio.drives.volume import Volume
from cluster.local.takeover import JOURNAL_FILE
from tests.minio_volumes.plain_files import write_plain_files
from tests.minio_volumes.volumes import VARIABLES, unpack

pytestmark = pytest.mark.slow


@pytest.fixture(params=["four-drives", "plain files"])
def drives(request, tmp_path, monkeypatch):
    monkeypatch.setattr("api.migration.minio.drives.removal._MINIO_REREAD_WAIT_S", 0)
    if request.param == "four-drives":
        return unpack(request.param, tmp_path)
    drive = write_plain_files(tmp_path)
    (drive / "plain/empty/folder").mkdir(parents=True)
    return [drive]


def names(drives):
    return {key.name for key in Volume(drives, VARIABLES).drives.walk_keys("plain")}


def journal_for(drives, name, versions):
    reader = Volume(drives, VARIABLES).drives
    return MoveJournal(*reader.paths_of_key("plain", reader.read_key("plain", name)), versions)


def test_each_key_goes_alone_and_nothing_is_left(drives):
    left = names(drives)
    for number, name in enumerate(sorted(left), 1):
        remove_moved_batch_files(drives, journal_for(drives, name, number))
        left.remove(name)
        assert names(drives) == left
    assert not [one for drive in drives for one in (drive / "plain").iterdir()]


def test_a_key_that_a_kill_has_left_on_some_drives_is_no_loss(drives):
    before = names(drives)
    assert replay_removal_journals(drives) is None
    first, second = journal_for(drives, "parts", 1), journal_for(drives, "a", 2)
    lock_minio_out_of_drives(drives)
    for drive in drives[1:]:
        (drive / JOURNAL_FILE).write_bytes(msgspec.json.encode(first))
    (drives[0] / JOURNAL_FILE).write_bytes(msgspec.json.encode(second if drives[1:] else first))
    assert replay_removal_journals(drives).versions == (2 if drives[1:] else 1)
    assert before - names(drives) == ({"a", "parts"} if drives[1:] else {"parts"})
    assert not scan_minio_drives(Volume(drives, VARIABLES)).losses.count


def test_nothing_is_removed_again_that_minio_may_have_written_since(drives):
    before, journal = names(drives), journal_for(drives, "a", 1)
    (drives[0] / JOURNAL_FILE).write_bytes(msgspec.json.encode(journal))
    assert (replay_removal_journals(drives), names(drives)) == (journal, before)
    lock_minio_out_of_drives(drives)
    remove_moved_batch_files(drives, journal)
    assert replay_removal_journals(drives) == MoveJournal(versions=1)


def test_a_damaged_journal_does_not_stop_the_move(drives):
    lock_minio_out_of_drives(drives)
    for drive in drives:
        (drive / JOURNAL_FILE).write_bytes(bytes(20))
    assert replay_removal_journals(drives) == MoveJournal()


def test_a_file_that_cannot_be_removed_does_not_stop_the_move(drives):
    before, journal = names(drives), journal_for(drives, "a", 1)
    folder = "plain"  # unlinking a folder fails, even for root
    remove_moved_batch_files(drives, msgspec.structs.replace(journal, files=[folder, "x" * 300, *journal.files]))
    assert names(drives) == before - {"a"}


def test_closed_drives_can_be_read_and_opened_again(drives):
    before, format_file = (
        compute_minio_data_fingerprint(Volume(drives, VARIABLES)),
        drives[0] / ".minio.sys/format.json",
    )
    content = format_file.read_bytes()
    lock_minio_out_of_drives(drives[:1])
    lock_minio_out_of_drives(drives)
    assert (format_file.read_bytes() != content, compute_minio_data_fingerprint(Volume(drives, VARIABLES))) == (
        True,
        before,
    )
    restore_minio_access_to_drives(drives)
    assert format_file.read_bytes() == content
