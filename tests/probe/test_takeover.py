"""`trilith server` on stored volumes of MinIO. `tests/migration` does more, with a real MinIO."""

import os
import sys

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.client.s3 import S3Client
from cluster.ports import free_loopback_ports
from tests.driver import TRILITH
from tests.migration.killed import FROZEN, kill_all
from tests.migration.stores import Service, Store, files_of
from tests.minio_volumes.plain_files import BUCKETS, IMPOSSIBLE, write_plain_files
from tests.minio_volumes.volumes import ROOT, SECRET, VARIABLES, access_of_keys, facts_in, shown_version, unpack
from tests.polling import block_until
from tests.stored import unpack as unpack_stored
from tests.stored import volumes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe


def assert_served(store, facts, is_there=lambda *_: True):
    access = ConnectionSettings(store.url, ROOT, SECRET)
    with S3Client(access) as client:
        for bucket, key, version, before in (one for one in facts["versions"] if is_there(*one[:2])):
            after = shown_version(client, bucket, key, version)
            for name in ("md5", "last-modified", "tags"):
                assert (after and after[name]) == (before and before[name]), (bucket, key, name)
    assert access_of_keys(access) == facts["access"]


def output(*words):
    return CliRunner().invoke(main, [*map(str, words)]).output


@pytest.mark.guarantee
def test_a_takeover_gives_no_false_answer_survives_a_kill_and_changes_no_file(folder):
    (drive,) = drives = unpack("one-drive", folder)
    files, console = files_of(drives), f"127.0.0.1:{free_loopback_ports(1)[0]}"
    frozen = [sys.executable, "-m", "tests.migration.killed", "PUT /plain/", "3"]
    with Service(frozen, drives, VARIABLES | {"MINIO_BROWSER": "on"}, f"--console-address={console}") as first:
        try:
            block_until(lambda: FROZEN in first.said or first.process.poll() is not None)
            assert FROZEN in first.said
            for store in (first.store, Store(f"http://{console}")):
                assert store.send("GET", "/secret/kms").code == "ServiceUnavailable"
                assert store.send("PUT", "/plain/new", body=bytes(5_000_000)).status == 503
                assert [store.fetch(f"/minio/health/{one}").status for one in ("live", "ready")] == [200, 503]
            assert "is not finished" in output("ls", "--dir", drive)
        finally:
            kill_all(first.process.pid)
    assert "to continue it" in output("up", drive)
    with Service(TRILITH, drives, VARIABLES, port=first.port) as second:
        assert_served(second.ready(), facts_in(folder))
        assert f"MinIO's files are still in {drive}." in output("status", drive)
    assert files_of(drives) == files


@pytest.mark.parametrize("release", range(5, volumes.NEWEST + 1))
def test_a_volume_that_an_earlier_release_took_over_opens_with_all_contents(folder, release):
    unpack_stored(name := f"volume-{release}-of-minio", folder)
    files = files_of(drives := [folder / "d1"])
    with Service(TRILITH, drives, VARIABLES) as new:
        volumes.verify_contents(name, new.ready().url, (ROOT, SECRET))
        assert_served(new.store, facts_in(folder))
        assert "copies this data" not in new.said
        assert f"MinIO's files are still in {drives[0]}." in output("status", drives[0])
    assert files_of(drives) == files


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_root_takes_over_the_plain_files_of_another_user_and_keeps_encrypting(folder):
    drive = write_plain_files(folder)
    for one in (drive, *drive.rglob("*")):
        os.chown(one, 54321, 54321)
    files = files_of([drive])
    with Service(TRILITH, [drive], VARIABLES | {"MINIO_KMS_AUTO_ENCRYPTION": "on"}) as new:
        assert_served(
            store := new.ready(), facts_in(folder), lambda *name: name[0] in BUCKETS and name not in IMPOSSIBLE
        )
        assert "x-amz-server-side-encryption" in store.must("PUT", "/plain/new").headers
        assert "x-amz-server-side-encryption" not in store.must("GET", "/plain/a").headers
        for origin, is_allowed in (
            ("https://app.example", True),
            ("https://other.example", False),
        ):  # `mc admin config`
            assert (
                "access-control-allow-origin" in store.must("GET", "/plain/a", headers={"origin": origin}).headers
            ) == is_allowed
    assert files_of([drive]) == files


@pytest.mark.parametrize("layout", ["one-drive", "plain files"])
def test_a_move_survives_a_kill_and_leaves_only_the_settings_of_minio(folder, layout):
    is_plain = layout == "plain files"
    (drive,) = drives = [write_plain_files(folder)] if is_plain else unpack(layout, folder)
    frozen = [sys.executable, "-m", "tests.migration.killed", "os.remove.*/plain/", "3"]
    with Service(frozen, drives, VARIABLES | {"TRILITH_TAKEOVER": "move"}) as first:
        try:
            block_until(lambda: FROZEN in first.said or first.process.poll() is not None)
            assert FROZEN in first.said
        finally:
            kill_all(first.process.pid)
    plan = CliRunner().invoke(main, ["import", "minio", str(drive), "--plan"], env=VARIABLES)
    assert "to resume an unfinished move" in plan.output
    assert "Keep .trilith, which has the only copy" in output("ls", "--dir", drive)
    with Service(TRILITH, drives, VARIABLES) as second:
        assert_served(
            second.ready(),
            facts_in(folder),
            lambda *name: not is_plain or (name[0] in BUCKETS and name not in IMPOSSIBLE),
        )
        assert "the takeover has left MinIO's settings" in output("status", drive)
    assert {one.name for one in drive.iterdir()} == {".minio.sys", ".trilith"}


def test_a_start_beside_a_cluster_in_a_hidden_folder_says_so_and_its_advice_works(folder):
    (drive,) = drives = unpack("one-drive", folder)
    with Service(TRILITH, [drive / ".new"], VARIABLES) as hidden:
        hidden.ready().must("PUT", "/imported")
    assert f"rename it to {drive}/.trilith" in Service(TRILITH, drives, VARIABLES).refusal()
    (drive / ".new").rename(drive / ".trilith")
    with Service(TRILITH, drives, VARIABLES) as renamed:
        renamed.ready().must("HEAD", "/imported")
