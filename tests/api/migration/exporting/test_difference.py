"""The ids and dates that versions get in MinIO."""

from api.migration.exporting.difference import compare_key_versions, to_minio_version_id
from api.migration.importing.alignment import source_record_id
from api.migration.importing.listing import Version
from api.runtime.http.timestamps import iso_time


def version(name, date_ms):
    return Version("key", name, iso_time(date_ms), "etag", 1)


def test_each_id_becomes_a_uuid_with_the_same_digits_if_it_has_32():
    assert to_minio_version_id("0123456789abcdef" * 2) == "01234567-89ab-cdef-0123-456789abcdef"
    assert to_minio_version_id("null") == "null"
    assert (
        len({to_minio_version_id(name) for name in ("00000000000000a1", "00000000000000a2", "of.another+store/16")})
        == 3
    )


def test_versions_keep_their_order_in_minio_whatever_their_dates_are():
    source = (version("a" * 32, 5000), version("b" * 32, 5000), version("c" * 32, 1000), version("d" * 32, 9000))
    missing = compare_key_versions(source, (), {}, "minio", "versions").missing
    assert [one[1:] for one in missing.values()] == [(5000, 0), (5000, 1), (5001, 0), (9000, 0)]
    copies = tuple(version(one.version_id, one.date_ms) for one in missing.values())
    assert not compare_key_versions(source, copies, {}, "minio", "versions").missing
    assert [*compare_key_versions(source, copies[1:], {}, "minio", "versions").missing] == [source[0]]
    swapped = compare_key_versions(source, (copies[1], copies[0], *copies[2:]), {}, "minio", "versions")
    assert (len(swapped.replaced), swapped.surplus) == (4, ())


def test_the_current_delete_marker_of_the_target_stays_if_an_older_one_can_go():
    def marker(name):
        return Version("key", name, iso_time(2000), marker=True)

    source, target = (version("v", 1000), marker("m")), (version("1", 1000), marker("2"), marker("3"))
    copied = {"1 etag": source_record_id(source[0]), "2 ": source_record_id(source[1]), "3 ": "a removed marker"}
    found = compare_key_versions(source, target, copied, "plain", "versions")
    assert (found.missing, found.surplus) == ({}, (target[1],))
