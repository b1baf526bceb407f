"""A snapshot file describes its contents, and any change to it is detected."""

import itertools
import os
import shutil
from pathlib import Path
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from cluster.errors import Corrupt, Refused
from metaraft.backup import backup_file
from metaraft.backup.backup_file import (
    FOOTER_BYTES,
    Manifest,
    decode_footer,
    encode_footer,
    read_manifest,
    sort_backups,
    verify_backup_file,
)
from metaraft.protocol.iam.commands import AddUser
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.locks import DAY_MS
from metaraft.rows.schema import SCHEMA
from tests.metaraft.databases import CLUSTER, open_store
from tests.metaraft.metadata import disk_id
from tests.metaraft.snapshot.snapshot_files import LATER_MS, some_snapshot

ANN = AddUser(User("ann", "77", "Ann", ""), AccessKey("ANNKEY", "ann", b"sealed"))


@pytest.fixture(scope="module")
def good(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A valid file."""
    return some_snapshot(tmp_path_factory.mktemp("snapshot"), last=[ANN])


def test_the_manifest_describes_the_contents(good: Path) -> None:
    read: list[int] = []
    manifest, contents = verify_backup_file(good, read.append, lambda: read.append(0))
    store = open_store(good.parent / "old")
    try:
        facts = store.summarize()
    finally:
        store.close()
    assert (manifest.cluster_id, manifest.index, manifest.term, manifest.version) == (CLUSTER, 41, 7, "1.2.3")
    assert (manifest.set_hash, manifest.revision) == (facts.set_hash, facts.revision)
    assert (manifest.state_time_ms, manifest.level, manifest.schema) == (LATER_MS, facts.level, SCHEMA)
    assert manifest.rows == sum(contents.kinds.values()) == facts.rows - 2  # local rows are not replicated
    assert sum(read[: read.index(0)]) == manifest.size == good.stat().st_size - FOOTER_BYTES
    assert sum(read[read.index(0) :]) > 0.9 * manifest.size
    assert {disk.disk_id for disk in contents.disks} >= {disk_id(number) for number in (1, 2, 3)}
    assert ("ann", "ANNKEY") in [(key.user, key.access_key) for key in contents.access_keys]
    assert contents.kinds["access_key"] == len(contents.access_keys)


def test_any_changed_byte_is_detected(good: Path, tmp_path: Path) -> None:
    size = good.stat().st_size
    random = Random(5)
    bad = tmp_path / "bad"
    shutil.copy(good, bad)
    places = {random.randrange(size) for _ in range(60)} | {random.randrange(size - 4096, size) for _ in range(60)}
    with bad.open("r+b", buffering=0) as opened:
        for place in sorted(places | {0, size - 4097, size - 4096, size - 1}):
            was = os.pread(opened.fileno(), 1, place)
            os.pwrite(opened.fileno(), bytes([was[0] ^ 1 << random.randrange(8)]), place)
            with pytest.raises((Corrupt, Refused)) as caught:
                verify_backup_file(bad)
            assert caught.value.code in ("SnapshotDamaged", "SnapshotFormat", "NotASnapshot")
            os.pwrite(opened.fileno(), was, place)
    verify_backup_file(bad)


@pytest.mark.parametrize("missing", [1, 100, 4096, 50_000])
def test_a_truncated_file_is_refused(good: Path, tmp_path: Path, missing: int) -> None:
    (tmp_path / "short").write_bytes(good.read_bytes()[:-missing])
    with pytest.raises(Refused, match="is not a snapshot"):
        verify_backup_file(tmp_path / "short")


def test_a_file_with_a_hole_or_extra_bytes_is_corrupt(good: Path, tmp_path: Path) -> None:
    data = good.read_bytes()
    for changed in (data[4096:], data[:4096] + data, bytes(4096) + data[4096:]):
        (tmp_path / "changed").write_bytes(changed)
        with pytest.raises(Corrupt, match="is corrupt"):
            verify_backup_file(tmp_path / "changed")


@pytest.mark.parametrize("text", [b"", b"hello", bytes(10_000)])
def test_another_kind_of_file_is_refused(tmp_path: Path, text: bytes) -> None:
    (tmp_path / "other").write_bytes(text)
    with pytest.raises(Refused, match="is not a snapshot"):
        verify_backup_file(tmp_path / "other")


def manifest(**changes: object) -> Manifest:
    """The manifest of a file that never existed."""
    plain = Manifest(
        cluster_id="c",
        index=1,
        term=1,
        revision=1,
        state_time_ms=1,
        level=1,
        schema=SCHEMA,
        set_hash="0",
        rows=1,
        size=10,
        blake3="0",
        version="1",
    )
    return msgspec.structs.replace(plain, **changes)


@pytest.mark.parametrize(("field", "said"), [("level", "has feature level 9"), ("schema", "has database schema 9")])
def test_a_file_of_a_newer_program_is_refused(tmp_path: Path, field: str, said: str) -> None:
    (tmp_path / "new").write_bytes(bytes(10) + encode_footer(manifest(**{field: 9})))
    with pytest.raises(Refused, match=said):
        read_manifest(tmp_path / "new")


def test_another_format_version_is_refused_by_its_number(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(backup_file, "FORMAT", 2)
        footer = encode_footer(manifest())
    with pytest.raises(Refused, match="has backup format 2, but this version of Trilith reads only format 1"):
        decode_footer(footer, "file")


def test_rows_that_do_not_match_the_manifest_are_detected_though_every_byte_is_valid(
    good: Path, tmp_path: Path
) -> None:
    lie = tmp_path / "lie"
    database, found = good.read_bytes()[:-FOOTER_BYTES], read_manifest(good)
    for change in ({"rows": found.rows + 1}, {"revision": 5}, {"set_hash": "00" * 16}, {"cluster_id": "another"}):
        lie.write_bytes(database + encode_footer(msgspec.structs.replace(found, **change)))
        with pytest.raises(Corrupt, match="do not match its manifest"):
            verify_backup_file(lie)


def test_any_changed_field_changes_the_footer(good: Path) -> None:
    footer = good.read_bytes()[-FOOTER_BYTES:]
    assert decode_footer(footer, "f") == read_manifest(good)
    for one, other in itertools.pairwise([manifest(index=n) for n in range(5)]):
        assert encode_footer(one) != encode_footer(other)


@pytest.mark.parametrize(
    "made",  # cluster, state time and date, in days, in the true order; today is day 9
    [
        [("old", 1, 1), ("old", 366, 366), ("old", 367, 3)],
        [("old", 1, 1), ("old", 367, 3), ("restored", 4, 4)],
        [("old", 1, 1), ("old", 366, 366), ("restored", 4, 4)],
        [("old", 367, 3), ("old", 369, 5), ("restored", 368, 6)],
    ],
)
def test_backups_keep_their_order_after_a_clock_that_was_ahead(made):
    def manifest_of(backup):
        cluster_id, state_days, days = backup
        return SimpleNamespace(cluster_id=cluster_id, index=1, state_time_ms=state_days * DAY_MS, date_ms=days * DAY_MS)

    assert sort_backups(made[::-1], manifest_of, 9 * DAY_MS) == made
