"""`trilith import minio` and `import iam` give clients what a real MinIO gave them."""

import shutil

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.client.s3 import S3Client
from api.migration.importing.batches import send_batch
from api.migration.minio.drives.files import hash_file_metadata
from cluster.errors import Refused
from cluster.local.create import ClusterOptions, initialize_cluster
from tests.minio_volumes.importing import with_target
from tests.minio_volumes.plain_files import BUCKETS, IMPOSSIBLE, write_plain_files
from tests.minio_volumes.volumes import VARIABLES, facts_in, flip, unpack


def contents(drives):
    paths = [path for drive in drives for path in (drive, *drive.rglob("*"))]
    return {path: path.stat().st_ctime_ns for path in paths}


@pytest.mark.exhaustive
async def test_everything_arrives_from_four_drives_with_one_missing_and_one_damaged(tmp_path):
    missing, *drives = unpack("four-drives", tmp_path)
    shutil.rmtree(missing)
    for pattern in ("plain/parts/*/part.2", "plain/*/xl.meta", "secret/*/xl.meta", "secret/*/*/part.*"):
        for file in drives[0].glob(pattern):
            flip(file, -2)
    before, facts = contents(drives), facts_in(tmp_path)

    def test(target):
        code, report = target.run("minio", tmp_path / "d{1...4}", "--json")
        assert (code, report["copied"], report["read_twice"]) == (0, len(facts["versions"]), 0), report
        target.assert_versions(facts["versions"])
        target.assert_access(facts["access"])
        with S3Client(target.access) as client:
            for bucket, setting, text in (
                ("/plain", "lifecycle", b"tmp/"),
                ("/plain", "policy", b"plain/folder*"),
                ("/plain", "tagging", b"team"),
                ("/locked", "object-lock", b"<Days>30<"),
                ("/secret", "encryption", b"old-key"),
            ):
                assert text in client.call("GET", bucket, query={setting: ""}).body()

    await with_target(test, tmp_path)
    assert contents(drives) == before


@pytest.mark.exhaustive
async def test_a_plan_changes_nothing_and_buckets_arrive_one_by_one(tmp_path):
    [drive], facts = unpack("one-drive", tmp_path), facts_in(tmp_path)

    def test(target):
        code, plan = target.run("minio", drive, "--plan", "--json")
        assert (code, plan["users"], plan["left_out"]) == (0, 7, {}), plan
        assert sum(bucket["objects"] for bucket in plan["buckets"]) == len(facts["versions"])
        code, text = target.run("minio", drive, "--plan", MINIO_KMS_SECRET_KEY="")
        assert code == 8
        assert "secret/kms: it is encrypted with the key 'old-key', and MINIO_KMS_SECRET_KEY is not set" in text
        assert "no bucket 'other'" in target.run("minio", drive, "--bucket", "other")[1]
        code, report = target.run("minio", drive, "--bucket", "locked", "--no-users", "--json")
        assert (code, report["copied"], report["created"]) == (0, 3, {}), report
        code, report = target.run("minio", drive, "--json")
        assert (code, report["equal"], report["created"]["groups"]) == (0, 3, 2), report
        code, report = target.run("minio", drive, "--json")
        assert (code, report["copied"], {*report["created"].values()}) == (0, 0, {0}), report
        target.assert_versions(facts["versions"])

    await with_target(test, tmp_path)


@pytest.mark.exhaustive
async def test_damage_on_the_only_drive_is_named_and_not_stored(tmp_path):
    [drive] = unpack("one-drive", tmp_path)
    names = ["plain/a", "plain/small.log", "secret/kms", "secret/packages"]
    for name in (*names, ".minio.sys/buckets/locked/.metadata.bin"):
        flip(drive / name / "xl.meta", -1)
    flip(next(drive.glob("plain/parts/*/part.1")), 100)

    def test(target):
        code, report = target.run("minio", drive, "--no-users", "--json")
        assert (code, report["errors"].keys()) == (8, {*names, "plain/parts", "settings of locked"}), report
        with S3Client(target.access) as client:
            for name in (*names, "plain/parts"):
                with pytest.raises(Refused, match="404"):
                    client.call("HEAD", f"/{name}")

    await with_target(test, tmp_path)


@pytest.mark.exhaustive
async def test_plain_files_arrive(tmp_path):
    drive, facts = write_plain_files(tmp_path), facts_in(tmp_path)
    (drive / "plain/dropped.html").write_text("without metadata")
    (drive / "plain/hollow").mkdir()
    versions = [
        [bucket, key, version_id, {name: value for name, value in shown.items() if "checksum" not in name}]
        for bucket, key, version_id, shown in facts["versions"]
        if bucket in BUCKETS and (bucket, key) not in IMPOSSIBLE
    ]
    versions += [["plain", "dropped.html", "null", {"content-type": "text/html"}], ["plain", "hollow/", "null", {}]]

    def test(target):
        code, report = target.run("minio", drive, "--json")
        assert (code, report["copied"], report["read_twice"]) == (0, len(versions), 1), report
        target.assert_versions(versions)
        target.assert_access(facts["access"])

    await with_target(test, tmp_path)


@pytest.mark.exhaustive
async def test_an_export_gives_each_key_the_access_that_it_had(tmp_path):
    [drive], export = unpack("one-drive", tmp_path), tmp_path / "old-iam-info.zip"

    def test(target):
        code, report = target.run("iam", export, "--json", MINIO_ROOT_USER="")
        assert code == 8
        assert "MINIO_ROOT_USER" in report["left_out"]["key of-root"]
        code, report = target.run("iam", export, "--json", MINIO_ROOT_USER="", SOURCE_ACCESS_KEY_ID="old-root")
        wider = "permissions granted by policy lister, key narrow-of-root, key narrow-of-writer"
        assert (code, report["left_out"].keys()) == (0, {"key of-former-root", "permissions of group off", wider}), (
            report
        )
        assert target.run("minio", drive, "--no-users")[0] == 0
        target.assert_access(facts_in(tmp_path)["access"])

    await with_target(test, tmp_path)


@pytest.mark.exhaustive
async def test_the_takeover_variable_selects_the_plan_of_a_takeover_next_to_a_running_cluster(tmp_path):
    [drive] = unpack("one-drive", tmp_path)

    def test(target):
        running = {"AWS_ENDPOINT_URL": target.access.endpoint, "AWS_ACCESS_KEY_ID": target.access.access_key}
        running |= {"AWS_SECRET_ACCESS_KEY": target.access.secret_key, "XDG_STATE_HOME": target.state}
        for mode in ("", "copy", "move"):
            variables = VARIABLES | running | {"TRILITH_TAKEOVER": mode}
            done = CliRunner().invoke(main, ["import", "minio", str(drive), "--plan"], env=variables)
            assert (done.exit_code, "the plan for `trilith server`" in done.output) == (0, bool(mode)), done.output

    await with_target(test, tmp_path)


@pytest.mark.exhaustive
def test_a_plan_needs_no_cluster(tmp_path, monkeypatch):
    unpack("one-drive", tmp_path)
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(main, ["import", "minio", "d1", "--plan"], env=VARIABLES)
    assert done.exit_code == 0, done.output
    assert "locked: 3 objects to copy" in done.output
    assert "no running cluster was found, so" in done.output
    initialize_cluster(tmp_path / "stopped", ClusterOptions())
    done = CliRunner().invoke(main, ["import", "minio", "d1", "--plan"], env=VARIABLES | {"TRILITH_DIR": "stopped"})
    assert "stopped is not running, so this is the plan for `trilith server`" in done.output


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["one-drive", "four-drives"])
async def test_batches_store_each_plain_object_and_a_lost_response_changes_nothing(name, tmp_path, monkeypatch):
    drives, counts = unpack(name, tmp_path), []

    def lost(client, bucket, puts):
        counts.append((len(puts), len(send_batch(client, bucket, puts))))
        return {}

    def test(target):
        code, report = target.run("minio", *drives, "--json")
        assert (code, report["altered"], report["only_here"]) == (0, 0, 0), report
        target.assert_versions(facts_in(tmp_path)["versions"])

    monkeypatch.setattr("api.migration.importing.key_copy.send_batch", lost)
    await with_target(test, tmp_path)
    sent, stored = map(sum, zip(*counts, strict=True))
    assert sent == stored > 3


def test_the_state_of_files_changes_with_each_file_of_minio_and_with_none_of_the_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr("api.migration.minio.drives.files._HASH_WAIT_S_MAX", float("inf"))
    [drive] = drives = unpack("one-drive", tmp_path)
    seen = [hash_file_metadata(drives)]
    (drive / ".trilith").mkdir()
    assert [hash_file_metadata(drives)] == seen
    file = drive / "plain/a/xl.meta"
    for change in (lambda: flip(file, -2), file.unlink, (drive / "new").mkdir):
        change()
        seen.append(hash_file_metadata(drives))
    assert len({*seen}) == 4
