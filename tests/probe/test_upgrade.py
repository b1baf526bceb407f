"""A folder of an earlier release opens with all its data and at its feature level, which can then be raised."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from api.client.endpoint import Access
from chaos.harness.local_cluster import LocalCluster
from cluster.exit_codes import CommandExit
from tests.probe.conftest import Http
from tests.stored import make, unpack

pytestmark = pytest.mark.probe

IN_EUROPE = b"<CreateBucketConfiguration><LocationConstraint>EU</LocationConstraint></CreateBucketConfiguration>"


@pytest.fixture
def upgraded(folder: Path) -> Iterator[LocalCluster]:
    """A cluster created at level 1 by an earlier release, run by this one."""
    folder.mkdir()
    unpack("cluster-1", folder)
    with LocalCluster(folder) as running:
        yield running


def test_an_earlier_folder_keeps_all_data_and_its_level_can_be_raised(upgraded: LocalCluster) -> None:
    http, root = Http(upgraded.access()), make.Cluster(str(upgraded.folder))
    for (bucket, key), data in make.OBJECTS.items():
        assert http("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data
    versions = json.loads(http("GET", "/buckets/versions/versions").body)["versions"]
    assert [version["key"] for version in versions] == ["gone"] * 2 + ["k"] * 3
    assert "<Value>blue</Value>" in root.s3("GET", "/default/small?tagging=")
    assert "<Value>blue</Value>" in root.s3("GET", "/versions?tagging=")
    alice = Http(Access(upgraded.access().endpoint, make.ACCESS_KEY, make.SECRET_KEY))
    assert alice("GET", "/buckets").json["buckets"] == []
    (upload,) = json.loads(http("GET", "/buckets/default/uploads").body)["uploads"]
    assert http("POST", f"/buckets/default/uploads/{upload['upload_id']}?key={make.UNFINISHED}").status == 201
    assert http("GET", f"/objects/{make.UNFINISHED}").body == make.LONG

    assert upgraded.command("level", "--dir", str(upgraded.folder)).stdout.startswith("level 1\n")
    assert "level 2 is available" in upgraded.command("status", str(upgraded.folder)).stdout
    assert "trilith level --raise" in root.s3("PUT", "/europe", IN_EUROPE, refused=501)
    assert upgraded.command("level", "--raise", "--dir", str(upgraded.folder)).stdout.startswith("level 2\n")
    assert "is available" not in upgraded.command("status", str(upgraded.folder)).stdout
    root.s3("PUT", "/europe", IN_EUROPE)
    assert ">EU<" in root.s3("GET", "/europe?location=")


def test_earlier_users_keep_their_buckets_and_get_no_others(folder: Path) -> None:
    folder.mkdir()
    unpack("owners-1", folder)
    with LocalCluster(folder) as cluster:
        check_owners(cluster)
        assert cluster.command("level", "--raise", "--dir", str(folder)).stdout.startswith("level 2\n")
        check_owners(cluster)


def check_owners(cluster: LocalCluster) -> None:
    """Only its owner and root may use a bucket, by S3 and by the REST API."""
    root = Http(cluster.access())
    for name, key in make.OWNERS.items():
        user = Http(Access(cluster.access().endpoint, *key))
        assert [bucket["name"] for bucket in json.loads(user("GET", "/buckets").body)["buckets"]] == [name]
        assert user.s3("GET", f"/{name}/k").body == root.s3("GET", f"/{name}/k").body == name.encode()
        assert user("GET", f"/buckets/{name}/objects/k", key=False).status == 401
        assert [user.s3(method, "/another").status for method in ("PUT", "DELETE")] == [200, 204]
        for bucket in (*make.OWNERS, "default"):
            for method, path in (("GET", ""), ("GET", "/k"), ("PUT", "/new"), ("DELETE", "/new")):
                replies = user(method, f"/buckets/{bucket}/objects{path}"), user.s3(method, f"/{bucket}{path}")
                statuses = {reply.status for reply in replies}
                assert statuses <= ({200, 201, 204} if bucket == name else {403}), (name, method, bucket, path)


def test_the_only_disk_of_an_earlier_cluster_can_be_replaced_after_raising_the_level(upgraded: LocalCluster) -> None:
    folder = str(upgraded.folder)
    replace = ("node", "replace", "chunk-1", "--dir", folder)
    shutil.rmtree(upgraded.folder / "chunk-1")
    upgraded.signal("chunk-1")
    refused = upgraded.command(*replace, check=False)
    assert (refused.returncode, "LastCopies" in refused.stderr) == (CommandExit.REFUSED, True), refused
    refused = upgraded.command(*replace, "--lose-chunks", check=False)
    assert (refused.returncode, "`trilith level --raise`" in refused.stderr) == (CommandExit.REFUSED, True), refused
    upgraded.command("level", "--raise", "--dir", folder)
    assert "chunk-1 is on disk" in upgraded.command(*replace, "--lose-chunks").stdout
    lost = upgraded.command("snapshot", "check", folder, "--repair", "--json", check=False)
    assert lost.returncode == CommandExit.INCOMPLETE
    missing = json.loads(lost.stdout)["missing"]
    status = upgraded.command("status", folder, check=False)
    assert f"  {missing} chunks have no replica; " in status.stdout
    assert "too few replicas" not in status.stdout
