"""The reader finds on the drives of each release and layout what that MinIO shows to clients."""

import shutil

import pytest

from api.client.s3 import S3Client
from api.migration.minio.drives.survey import compute_minio_data_fingerprint, scan_minio_drives
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import Volume
from cluster.errors import Refused
from tests.clients.environments import program
from tests.minio_volumes.importing import assert_readable, with_target
from tests.minio_volumes.make import running_minio, write_volume
from tests.minio_volumes.volumes import VARIABLES, drives_in, facts_in, shown_version, unpack, write_earlier_format

pytestmark = pytest.mark.clients


@pytest.mark.sample(every=3, rest="soak")
@pytest.mark.parametrize(
    ("release", "words", "lost"),
    [
        ("minio@2023.08", "d1", 0),
        ("minio@2024.02", "d{1...6}", 3),
        ("minio@2024.12", "d{1...2}", 1),
        ("minio", "--no-compat d{1...5}", 2),
    ],
)
async def test_each_release_arrives_without_its_spare_drives(tmp_path, release, words, lost):
    write_volume(program(release), words.split(), {}, tmp_path)
    drives, facts = drives_in(tmp_path)[lost:], facts_in(tmp_path)
    assert_readable(drives, facts)

    def test(target):
        code, text = target.run("minio", *drives)
        assert code == 0, text
        target.assert_versions(facts["versions"])
        target.assert_access(facts["access"])

    await with_target(test, tmp_path)


def test_several_sets_and_pools(tmp_path):
    write_volume(program("minio"), ["d{10...17}", "d{20...23}"], {"MINIO_ERASURE_SET_DRIVE_COUNT": "4"}, tmp_path)
    drives = drives_in(tmp_path)
    assert_readable(drives[::-2], facts_in(tmp_path))
    assert len(plan_users(Volume(drives, VARIABLES), "").keys) == 14
    for some, reason in ((drives[:8], "2 pools"), (drives[8:], "2 pools"), (drives[4:], "erasure set 1")):
        with pytest.raises(Refused, match=reason):
            Volume(some, VARIABLES)


def test_an_upgraded_minio_with_earlier_formats_and_then_a_stale_drive(tmp_path):
    drives, facts = unpack("four-drives", tmp_path), facts_in(tmp_path)
    for drive in drives:
        for minor, key in enumerate(("plain/file", "plain/blocks", "versions/middle-null")):
            write_earlier_format(drive / key / "xl.meta", minor)
    before = compute_minio_data_fingerprint(Volume(drives, {}))
    stale = shutil.copytree(drives[0], tmp_path / "stale")
    with running_minio(program("minio"), ["d{1...4}"], {}, tmp_path) as (access, mc), S3Client(access) as client:
        for *which, shown in facts["versions"]:
            assert not shown or shown_version(client, *which)["md5"] == shown["md5"]
        assert compute_minio_data_fingerprint(Volume(drives, {})) == before
        client.call("DELETE", "/plain/a-b").body()
        client.send_bytes("PUT", "/plain/a", b"replaced", {}).body()
        mc("tag set old/plain/crc32 new=tag")
        mc("rb old/empty")
        mc("admin user rm old auditor")
        versions = [[*which, shown_version(client, *which)] for *which, _ in facts["versions"] if which[1] != "a-b"]
    for some in ([stale, *drives[1:]], [stale, *drives[2:]]):
        assert_readable(some, {"versions": versions})
        found = scan_minio_drives(Volume(some, VARIABLES))
        assert (len(found.buckets), found.users) == (4, 6)
