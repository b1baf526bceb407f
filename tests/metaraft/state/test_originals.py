"""Given ids and dates in the state machine. The simulators of lifecycle and snapshots race them with other commands."""

from msgspec.structs import replace

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.locks import SetBucketLock
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.locks import DAY_MS, BucketLock, DefaultRetention
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.queries.objects import GetObject
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import Kind, kind_prefix
from tests.metaraft.metadata import Metadata, put, with_bucket

ID = "an-id-of-another-store"


def copy(version_id, data=b"copy", date_ms=1):
    return replace(put("k", data), original=OriginalAttributes(version_id, date_ms))


def versioned(level=5):
    metadata = with_bucket(Metadata(level))
    metadata.do(SetVersioning("b", "enabled"))
    return metadata


def find(metadata, version_id):
    return metadata.ask(GetObject("b", "k", which=VersionSelector.from_version_id(version_id))).version


def test_a_bucket_without_versioning_keeps_only_the_date():
    metadata = with_bucket()
    assert metadata.code(copy(ID)) == "InvalidBucketState"
    for date_ms in (7, 3):
        metadata.do(copy("null", date_ms=date_ms))
        assert find(metadata, "null").created_ms == date_ms


def test_old_ids_stay_valid_and_no_id_names_two_versions():
    metadata = versioned(4)
    old = f"{metadata.do(put('k', b'old')).revision:016x}"
    metadata.do(RaiseLevel(5))
    new = metadata.do(put("k", b"new")).stored_id
    for taken in (old, new, f"{99:016x}{new[16:]}"):
        assert metadata.code(copy(taken)) == "VersionIdTaken"
    metadata.do(copy(new[:16]))
    assert [find(metadata, one).body.data for one in (old, new, new[:16])] == [b"old", b"new", b"copy"]
    metadata.do(DeleteObject("b", "k", which=VersionSelector.from_version_id(new)))
    metadata.do(copy(new, b"back"))
    assert find(metadata, new).body.data == b"back"


def test_neither_an_old_date_nor_the_id_null_shortens_a_retention():
    metadata = versioned()
    metadata.do(SetBucketLock("b", BucketLock(DefaultRetention("GOVERNANCE", 1))))
    metadata.do(copy("null"))
    version = find(metadata, "null")
    assert version.lock.retention.until_ms >= version.arrived_ms + DAY_MS > version.created_ms + DAY_MS
    assert metadata.code(copy("null", b"other")) == "ObjectLocked"
    assert metadata.code(DeleteObject("b", "k", bypass=True, original=OriginalAttributes("null", 1))) == "ObjectLocked"
    assert metadata.do(copy("null")).revision == version.revision


def test_the_check_finds_a_wrong_row_of_an_id():
    metadata = versioned()
    metadata.do(copy(ID))
    assert find_wrong_counters(metadata.rows).version_ids == []
    [(row_key, _)] = rows_with_prefix(metadata.rows, kind_prefix(Kind.GIVEN_ID))
    metadata.rows.delete(row_key)
    metadata.rows.put(row_key + b"x", b"")
    assert len(find_wrong_counters(metadata.rows).version_ids) == 2
