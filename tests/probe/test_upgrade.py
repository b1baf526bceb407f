"""A folder of an earlier release opens with all its data, and needs no command for that."""

import json
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

import pytest
import requests
from botocore.exceptions import ClientError

from chaos.harness.local_cluster import LocalCluster
from cluster.exit_codes import CommandExit
from cluster.feature_level import LEVEL_MIN
from cluster.local.supervisor import RUN_NAME
from cluster.text import plural
from tests.driver import Http
from tests.polling import block_until
from tests.stored import make, make_3, unpack
from tests.stored.clusters import (
    assert_recorded_contents,
    backups_before_upgrade,
    prepared,
    restored,
    stored_cluster,
    without_steward,
)
from tests.stored.contents import read_contents
from tests.stored.releases import RELEASES
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe


@pytest.fixture
def upgraded(folder: Path) -> Iterator[LocalCluster]:
    """A cluster created at level 1 by an earlier release, run by this one."""
    with stored_cluster("cluster-1", folder) as running:
        yield running


@pytest.mark.guarantee
@pytest.mark.parametrize("number", range(1, len(RELEASES) + 1))
def test_the_cluster_of_each_release_opens_with_all_content(number: int, folder: Path) -> None:
    level = RELEASES[number - 1].level
    with without_steward(stored_cluster(f"cluster-{number}", folder)) as cluster:
        assert cluster.status()["level"] == LEVEL_MIN
        assert [one.level for one in backups_before_upgrade(folder)] == [level] * (level < LEVEL_MIN)
        for (bucket, key), data in make.OBJECTS.items():
            assert Http(cluster.access())("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data
        if number > 1:
            contents = read_contents(str(folder), level)
            for job in (job for call, found in contents.items() if call.endswith("/jobs") for job in found["jobs"]):
                assert level >= 4 or job["counts"].pop("weaker") == 0  # added with level 4
            for edge in contents.get("GET /edges", {}).get("edges", ()):
                assert edge.pop("is_plain") is False  # added with version 0.6.0
            recorded = recorded_contents(number)
            if level == 3:  # level 4 starts the verification of replicas, which advances the end of each feed
                feed = "/buckets/notifying/changes?since={}&wait=0"
                old_cursor = recorded[call := f"GET {feed.format('start')}"].pop("cursor")
                later = make.Cluster(str(folder)).json("GET", feed.format(old_cursor))
                assert (later["changes"], later["cursor"]) == ([], contents[call].pop("cursor"))
            assert contents == recorded


@pytest.mark.sample("1", "2", "3", str(len(RELEASES)), rest="soak")
@pytest.mark.parametrize("number", range(1, len(RELEASES) + 1))
def test_the_cluster_of_each_release_is_recovered_from_one_member(number: int, folder: Path) -> None:
    cluster = without_steward(stored_cluster(f"cluster-{number}", folder))
    try:
        cluster.run_command("recover", str(folder), "--yes", "--force", "--port", "0", "--admin-port", "0")
        assert (folder / RUN_NAME / "steward-1.pid").exists()
        assert cluster.status()["level"] == LEVEL_MIN
        level = RELEASES[number - 1].level
        for (bucket, key), data in make.OBJECTS.items():
            assert Http(cluster.access())("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data
        if number > 1:
            assert bodies(read_contents(str(folder), level)).items() >= bodies(recorded_contents(number)).items()
    finally:
        cluster.down()


@pytest.mark.parametrize("number", range(1, len(RELEASES) + 1))
def test_the_unapplied_tail_of_each_release_is_applied_under_its_own_rules(number: int, folder: Path) -> None:
    unpack(f"killed-{number}", folder)
    with without_steward(prepared(folder / "cluster")) as cluster:
        assert cluster.status()["level"] == LEVEL_MIN
        assert_recorded_contents(folder, cluster.folder, is_first_release=number == 1)
        check_owners(cluster)
        check_replicas(cluster)


@pytest.mark.parametrize("number", range(4, len(RELEASES) + 1))
def test_the_cluster_of_a_release_is_recovered_from_its_mirror_and_its_packs(number: int, folder: Path) -> None:
    unpack(f"cluster-{number}", old := folder.with_name("old"))
    shutil.rmtree(old / "meta-1")
    disks = [disk.rename(folder.with_name(disk.name)) for disk in sorted(old.glob("chunk-?"))]
    assert all(any(disk.glob("packs/*.pack")) for disk in disks)
    options = [f"--cluster-key-file={old}/cluster.key", *(f"--disk={disk}" for disk in disks)]
    check_return(number, folder, "recover", str(folder), "--yes", *options)


@pytest.mark.parametrize("number", range(4, len(RELEASES) + 1))
def test_the_full_backup_of_a_release_is_restored(number: int, folder: Path) -> None:
    unpack(f"full-backup-of-cluster-{number}", backup := folder.with_name("backup"))
    keys = f"--cluster-key-file={backup}/cluster.key", f"--credentials-file={backup}/credentials.json"
    check_return(number, folder, "backup", "restore", str(backup), str(folder), "--members=1", "--apis=1", *keys)


@pytest.mark.parametrize("number", range(1, len(RELEASES) + 1))
def test_the_metadata_backup_of_each_release_is_restored(number: int, folder: Path) -> None:
    unpack(f"backup-{number}", folder)
    unpack(f"cluster-{number}", old := folder / "old")
    with restored(folder / "metadata.snapshot", old) as cluster:
        assert cluster.status()["level"] == LEVEL_MIN
        for (bucket, key), data in make.OBJECTS.items():
            assert Http(cluster.access())("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data
        if number > 1:
            contents = read_contents(str(cluster.folder), RELEASES[number - 1].level)
            assert bodies(contents).items() >= bodies(recorded_contents(number)).items()
            check_permissions(cluster)


def check_return(number: int, folder: Path, *command: str) -> None:
    """The command starts a cluster in `folder` that has the recorded contents, and the keys of its users."""
    cluster = LocalCluster(folder)
    try:
        done = cluster.run_command(*command, "--port=0", "--admin-port=0", check=False)
        assert done.returncode == CommandExit.OK, done.stdout + done.stderr
        level = RELEASES[number - 1].level
        assert cluster.status()["level"] == LEVEL_MIN
        contents, recorded = read_contents(str(folder), level), recorded_contents(number)
        assert bodies(contents).items() >= bodies(recorded).items()
        for call in (call for call in recorded if call.startswith("list_object_versions originals")):
            assert contents[call] == recorded[call]
        compressed = Http(cluster.access())("GET", "/buckets/compressed").json
        assert compressed["compressed_bytes"] < compressed["bytes"] // 10
        check_permissions(cluster)
    finally:
        cluster.run_command("down", str(folder), check=False)


def recorded_contents(number: int) -> dict:
    return json.loads(Path(make.__file__).with_name(f"contents-{number}.json").read_text())


def test_the_work_that_a_release_left_half_done_is_finished(folder: Path) -> None:
    with make_3.webhook() as (url, notified), without_steward(stored_cluster("cluster-3", folder)) as cluster:
        root, http = cluster.access(), Http(cluster.access())
        rest, operator = make.Cluster(str(folder)).json, make.Cluster(str(folder), "operator").json
        (job,) = rest("GET", "/buckets/renaming/jobs")["jobs"]
        assert (job["state"], job["counts"]["created"]) == ("running", 250)
        operator("PUT", "/targets/hook", {"url": url})
        login = {"user": root.access_key, "secret": root.secret_key}
        operator("PUT", "/targets/second", {"url": f"s3+{root.endpoint}/replica", **login})
        cluster.run_command("process", "start", "steward-1", "--dir", str(folder))

        path = f"/buckets/renaming/jobs/{job['id']}"
        job = block_until(lambda: rest("GET", path), lambda job: job["state"] != "running")
        assert (job["state"], job["counts"]["created"]) == ("done", len(make_3.RENAMED))
        assert rest("GET", "/buckets/renaming/objects")["objects"] == []
        for key in make_3.RENAMED:
            assert http("GET", f"/buckets/renamed/objects/to/{key}").body == key.encode()
        block_until(lambda: rest("GET", "/buckets/rewriting/copies"), lambda copies: not copies.get("rewriting"))
        assert rest("GET", "/buckets/rewriting/copies/plan?coded=2%2B1")["versions"] == 0
        assert http("GET", "/buckets/rewriting/objects/drafted").body == b"".join(make_3.PARTS)
        block_until(lambda: not rest("GET", "/buckets/converting/copies")["converting"])
        block_until(lambda: http("GET", "/buckets/replica/objects/waiting").body == make.LONG)
        assert block_until(lambda: notified)[0] == "waiting"
        block_until(cluster.status, lambda status: not status["under_replicated"])
        check_replicas(cluster)
        assert bodies(recorded_contents(3)).items() <= bodies(read_contents(str(folder), 3)).items()


@pytest.mark.parametrize("number", range(6, len(RELEASES) + 1))
def test_the_links_of_a_release_work_and_its_divided_lifecycle_scan_is_finished(number: int, folder: Path) -> None:
    with make_3.webhook() as (url, _), without_steward(stored_cluster(f"cluster-{number}", folder)) as cluster:
        rest, operator = make.Cluster(str(folder)).json, make.Cluster(str(folder), "operator").json
        root = cluster.access()
        links = {one["key"]: one["path"] for one in recorded_contents(number)["GET /buckets/linked/links"]["links"]}
        paths = {"k": links["k"], "folder/k": links["folder/"].replace("?", "k?"), "public/k": "/linked/public/k"}
        for key, path in paths.items():
            assert requests.get(root.endpoint + path, timeout=60).text == key
        assert 0 < len(rest("GET", "/buckets/expiring/objects")["objects"]) < len(make.EXPIRING)
        login = {"user": root.access_key, "secret": root.secret_key}
        operator("DELETE", "/targets/redis")  # other programs may listen at the recorded addresses of the targets
        operator("PUT", "/targets/hook", {"url": url})
        for target, bucket in (("second", "replica"), ("third", "originals-replica")):
            operator("PUT", f"/targets/{target}", {"url": f"s3+{root.endpoint}/{bucket}", **login})
        cluster.run_command("resume", "--yes", "--dir", str(folder))  # an unpacked cluster is a copy
        cluster.run_command("process", "start", "steward-1", "--dir", str(folder))
        block_until(lambda: not rest("GET", "/buckets/expiring/objects")["objects"])


def bodies(contents: dict) -> dict[str, str]:
    return {call: response["Body"] for call, response in contents.items() if "Body" in response}


def test_a_folder_of_level_3_keeps_its_locks_quotas_and_permissions(folder: Path) -> None:
    with without_steward(stored_cluster("cluster-3", folder)) as cluster:
        root, s3 = Http(cluster.access()), make.client(str(folder), "s3")
        locked = s3.list_object_versions(Bucket="locked")["Versions"]
        assert len(locked) == 4
        for version in locked:
            with pytest.raises(ClientError, match="AccessDenied"):
                s3.delete_object(Bucket="locked", Key=version["Key"], VersionId=version["VersionId"])
        assert root("PUT", "/buckets/site/objects/more", b"x").json["code"] == "QuotaExceeded"
        (upload,) = root("GET", "/buckets/encrypted/uploads").json["uploads"]
        assert root("POST", f"/buckets/encrypted/uploads/{upload['upload_id']}?key={make.UNFINISHED}").status == 201
        assert root("GET", f"/buckets/encrypted/objects/{make.UNFINISHED}").body == make_3.SHORT
        check_disks(cluster)
        check_owners(cluster)
        check_permissions(cluster)
        check_role(str(folder))


def test_a_folder_of_the_first_release_keeps_all_data_and_gets_all_features(upgraded: LocalCluster) -> None:
    http, root = Http(upgraded.access()), make.Cluster(str(upgraded.folder))
    check_replicas(upgraded)
    for (bucket, key), data in make.OBJECTS.items():
        assert http("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data
    versions = json.loads(http("GET", "/buckets/versions/versions").body)["versions"]
    assert [version["key"] for version in versions] == ["gone"] * 2 + ["k"] * 3
    assert "<Value>blue</Value>" in root.s3("GET", "/default/small?tagging=")
    assert "<Value>blue</Value>" in root.s3("GET", "/versions?tagging=")
    alice = Http(ConnectionSettings(upgraded.access().endpoint, make.ACCESS_KEY, make.SECRET_KEY))
    assert alice("GET", "/buckets").json["buckets"] == []
    (upload,) = json.loads(http("GET", "/buckets/default/uploads").body)["uploads"]
    assert http("POST", f"/buckets/default/uploads/{upload['upload_id']}?key={make.UNFINISHED}").status == 201
    assert http("GET", f"/objects/{make.UNFINISHED}").body == make.LONG

    assert upgraded.run_command("level", "--dir", str(upgraded.folder)).stdout.startswith(f"level {LEVEL_MIN}\n")
    began = datetime.now(UTC).replace(microsecond=0)  # the clock of level 1 stood still while the store was packed
    s3 = make.client(str(upgraded.folder), "s3")
    s3.put_object(Bucket="default", Key="new", Body=b"new")
    assert s3.head_object(Bucket="default", Key="new")["LastModified"] >= began
    root.s3("PUT", "/europe", make.IN_EUROPE)
    assert ">EU<" in root.s3("GET", "/europe?location=")


def test_earlier_users_keep_their_buckets_and_get_no_others(folder: Path) -> None:
    with stored_cluster("owners-1", folder) as cluster:
        check_replicas(cluster)
        check_owners(cluster)


def test_a_folder_of_level_2_keeps_all_data_settings_and_permissions(folder: Path) -> None:
    with stored_cluster("cluster-2", folder) as cluster:
        check_replicas(cluster)
        assert read_contents(str(folder)) == recorded_contents(2)
        for (bucket, key), data in make.OBJECTS.items():
            assert Http(cluster.access())("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data
        check_disks(cluster)
        check_owners(cluster)
        check_permissions(cluster)
        check_role(str(folder))
        check_acl_of_the_unfinished_upload(cluster)


def check_replicas(cluster: LocalCluster) -> None:
    """`trilith check` finds no difference between the metadata and the disks."""
    block_until(cluster.are_all_nodes_up)
    assert "no differences" in cluster.run_command("check", str(cluster.folder)).stdout


def check_disks(cluster: LocalCluster) -> None:
    """The metadata has the disk that replaced the first one of chunk-2, and the changed weight of chunk-3."""
    disks = cluster.status()["chunkds"]
    first = {node.name: node.disk_id for node in cluster.config.chunkd}
    assert [disk["name"] for disk in disks if disk["disk_id"] != first[disk["name"]]] == ["chunk-2"]
    assert [disk["weight"] for disk in disks] == [100, 100, 50]


def check_permissions(cluster: LocalCluster) -> None:
    """The stored keys work, and ACLs and policies allow each caller what they did."""
    keys = ("private", "public", "for%20ann", "copy", "reports/1", "site/index.html")

    def readable(key: tuple[str, str] | None) -> set[str]:
        caller = Http(ConnectionSettings(cluster.access().endpoint, *(key or ("", ""))))
        return {name for name in keys if caller("GET", f"/buckets/shared/objects/{name}", key=bool(key)).status == 200}

    public = {"public", "site/index.html"}
    assert readable(None) == public
    assert readable(make.OWNERS["ben"]) == {*public, "copy"}
    assert readable(make.OWNERS["ann"]) == {*public, "copy", "for%20ann"}
    assert readable(make.APPLICATION) == {*public, "reports/1"}
    assert readable(make.INACTIVE) == set()
    assert readable(make.CAROL) == set(keys)


def check_role(folder: str) -> None:
    """Carol may write only after she has assumed the role."""
    new = {"Bucket": "shared", "Key": "new", "Body": b"new"}
    with pytest.raises(ClientError, match="AccessDenied"):
        make.client(folder, "s3", make.CAROL).put_object(**new)
    arn = make.client(folder, "iam").get_role(RoleName="writer")["Role"]["Arn"]
    given = make.client(folder, "sts", make.CAROL).assume_role(RoleArn=arn, RoleSessionName="test")["Credentials"]
    make.client(folder, "s3", (given["AccessKeyId"], given["SecretAccessKey"], given["SessionToken"])).put_object(**new)


def check_acl_of_the_unfinished_upload(cluster: LocalCluster) -> None:
    """The upload can be completed, and its object is public."""
    root = Http(cluster.access())
    (upload,) = root("GET", "/buckets/shared/uploads").json["uploads"]
    assert root("POST", f"/buckets/shared/uploads/{upload['upload_id']}?key={make.UNFINISHED}").status == 201
    assert root("GET", f"/buckets/shared/objects/{make.UNFINISHED}", key=False).body == make.LONG


def check_owners(cluster: LocalCluster) -> None:
    """Only its owner and root may use a bucket, by S3 and by the REST API."""
    root = Http(cluster.access())
    for name, key in make.OWNERS.items():
        user = Http(ConnectionSettings(cluster.access().endpoint, *key))
        assert [bucket["name"] for bucket in json.loads(user("GET", "/buckets").body)["buckets"]] == [name]
        assert user.s3("GET", f"/{name}/k").body == root.s3("GET", f"/{name}/k").body == name.encode()
        assert user("GET", f"/buckets/{name}/objects/k", key=False).status == 401
        assert [user.s3(method, "/another").status for method in ("PUT", "DELETE")] == [200, 204]
        for bucket in (*make.OWNERS, "default"):
            for method, path in (("GET", ""), ("GET", "/k"), ("PUT", "/new"), ("DELETE", "/new")):
                replies = user(method, f"/buckets/{bucket}/objects{path}"), user.s3(method, f"/{bucket}{path}")
                statuses = {reply.status for reply in replies}
                assert statuses <= ({200, 201, 204} if bucket == name else {403}), (name, method, bucket, path)


def test_the_only_disk_of_an_earlier_cluster_can_be_replaced(upgraded: LocalCluster) -> None:
    folder = str(upgraded.folder)
    replace = ("disk", "replace", "chunk-1", "--dir", folder)
    shutil.rmtree(upgraded.folder / "chunk-1")
    upgraded.send_signal("chunk-1")
    refused = upgraded.run_command(*replace, check=False)
    assert (refused.returncode, "LastCopies" in refused.stderr) == (CommandExit.REFUSED, True), refused
    assert "chunk-1 is on disk" in upgraded.run_command(*replace, "--lose-chunks").stdout
    lost = upgraded.run_command("backup", "check", folder, "--repair", "--json", check=False)
    assert lost.returncode == CommandExit.INCOMPLETE
    missing = json.loads(lost.stdout)["missing"]
    status = upgraded.run_command("status", folder, check=False)
    assert f"  {plural(missing, 'chunk has', 'chunks have')} no replica; " in status.stdout
    assert "too few replicas" not in status.stdout
