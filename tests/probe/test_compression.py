"""Compressed objects with the last release that cannot read them, and through backup and recovery."""

import shutil
from functools import partial

import pytest

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from tests.api.core.compression.compressing import MIXED, NOISE
from tests.driver import Http, trilith
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.probe.edges import EdgeProcess
from tests.stored.releases import RELEASES, copy_program

pytestmark = pytest.mark.probe

(OLD,) = (release.commit for release in RELEASES if release.level == 3)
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


def test_old_programs_never_take_frames_for_content(folder):
    source = copy_program(OLD, folder.with_name("old"))
    with ClusterProcesses(init_cluster(folder, ClusterOptions(members=1))) as roles:
        http = Http(roles.access())

        def restart(name, *, old):
            roles.kill(name)
            roles.start(name, wrap=["env", f"PYTHONPATH={source}"] * old)
            roles.wait_cluster_ready()

        store_compressed(http)
        http("PUT", "/objects/noise", NOISE)
        with EdgeProcess(roles, "near", source=source) as edge:
            assert_compressed_and_readable(edge.http)
            statuses = [
                edge.http("GET", f"/objects/{key}").headers["cache-status"] for key in ("whole", "parts", "noise")
            ]
            assert statuses == ["near; fwd=bypass", "near; fwd=bypass", "near; fwd=miss"]

            restart("api-1", old=True)
            for key in KEYS:
                copy = {"x_copy_source": f"default/{key}", "x_amz_server_side_encryption": "aws:kms"}
                answers = (
                    http("GET", f"/objects/{key}"),
                    http("GET", f"/objects/{key}", range="bytes=0-9"),
                    http.s3("GET", f"/default/{key}?partNumber=1"),
                    http("PUT", "/objects/copy", **copy),
                    edge.http("GET", f"/objects/{key}"),
                )
                assert [answer.status // 100 for answer in answers] == [5] * len(answers), key
            assert http("GET", "/objects/noise").body == NOISE
        restart("api-1", old=False)

        restart("steward-1", old=True)
        trilith("bucket", "set", "default", "--coded", "2+1", "--encrypt", "--existing", access=roles.access())
        for event in ("buckets_converted", "under_replication_counted"):  # it has queued the versions, and goes on
            block_until(partial(roles.log_entries, "steward-1", event))
        # The command makes two changes, and only the second one queues the noise.
        block_until(lambda: http("GET", "/buckets/default").json["rewriting"]["left"] > len(KEYS))
        assert_compressed_and_readable(http)
        progress = http("GET", "/buckets/default").json["rewriting"]
        assert (progress["left"], progress["done_bytes"]) == (len(KEYS) + 1, 0)
        restart("steward-1", old=False)
        block_until(lambda: not http("GET", "/buckets/default").json["converting"])
        assert_compressed_and_readable(http)


@pytest.mark.simulated
def test_compressed_objects_come_back_from_a_full_backup_and_from_the_disks(folder, tmp_path):
    with LocalCluster(init_cluster(folder)) as first:
        store_compressed(Http(first.access()))
        trilith("backup", "add", tmp_path, "--full", "--dir", folder)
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
