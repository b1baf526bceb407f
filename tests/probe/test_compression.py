"""Compressed objects through backup and recovery."""

import shutil

import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from tests.api.core.compression.compressing import MIXED
from tests.driver import Http, trilith
from tests.long_timeouts import init_cluster

pytestmark = pytest.mark.probe

KEYS = ("whole", "parts", "encrypted")


def begin(http, key):
    return http.s3("POST", f"/default/{key}?uploads=").body.decode().partition("<UploadId>")[2].partition("<")[0]


def store_compressed(http):
    http("PUT", "/buckets/default/compression", b'{"compress": true, "encrypted": true}')
    http("PUT", "/objects/whole", MIXED)
    http("PUT", "/objects/encrypted", MIXED, x_amz_server_side_encryption="AES256")
    upload = begin(http, "parts")
    etag = http.s3("PUT", f"/default/parts?partNumber=1&uploadId={upload}", MIXED).headers["etag"]
    parts = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    http.s3("POST", f"/default/parts?uploadId={upload}", parts.encode())
    assert_compressed_and_readable(http)


def assert_compressed_and_readable(http):
    shown = http("GET", "/buckets/default").json
    assert shown["bytes"] - shown["compressed_bytes"] > len(KEYS) * len(MIXED) // 2
    assert [key for key in KEYS if http("GET", f"/objects/{key}").body != MIXED] == []


@pytest.mark.simulated
def test_compressed_objects_come_back_from_a_full_backup_and_from_the_disks(folder, tmp_path):
    with LocalCluster(init_cluster(folder)) as first:
        store_compressed(Http(first.access()))
        trilith("backup", "add", tmp_path, "--dir", folder, env=BACKUP_PASSWORD_ENV)
    for member in ("meta-1", "meta-2"):
        shutil.rmtree(folder / member)
    second = LocalCluster(folder.with_name("second"))
    restore = ("backup", "restore", tmp_path, second.folder, "--cluster-key-file", folder / "cluster.key")
    for cluster, words in ((first, ("recover", folder, "--yes")), (second, (*restore, "--port", 0, "--admin-port", 0))):
        try:
            trilith(*words)
            assert_compressed_and_readable(Http(cluster.access()))
            trilith("check", "--dir", cluster.folder, "--read")
        finally:
            trilith("down", cluster.folder, code=None)
