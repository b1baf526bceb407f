"""A bucket with versions, replicated to a second cluster and to MinIO across a cut link and failing stewards."""

import hashlib
import json
import math
import os
import shutil
import signal
import socket
import socketserver
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from api.client.s3 import S3Client
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import MIB
from tests.api.steward.replication.sites import ENABLED
from tests.clients import other_stores
from tests.clients.provisioning.provisioned import client
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.polling import block_until

pytestmark = [pytest.mark.probe, pytest.mark.clients]

KEYS = [f"key {number}/ü+" for number in range(8)]


class Link(socketserver.ThreadingTCPServer):
    """Forwards connections to an endpoint. Once it has forwarded its `allowance` of bytes, connections break if it
    `cuts`, and stall otherwise."""

    daemon_threads, block_on_close, request_queue_size = True, False, 128

    def __init__(self, endpoint):
        super().__init__(("127.0.0.1", 0), None)
        self.port, self.allowance, self.cuts = int(endpoint.rpartition(":")[2]), 3 * MIB, True

    def finish_request(self, near, _address):
        with socket.create_connection(("127.0.0.1", self.port)) as far:
            back = threading.Thread(target=self._pump, args=(far, near), daemon=True)
            back.start()
            self._pump(near, far)
            back.join()

    def _pump(self, source, sink):
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and (self.allowance > 0 or not self.cuts):
                block_until(lambda: self.allowance > 0, timeout_s=600)
                self.allowance -= len(data)
                sink.sendall(data)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@contextmanager
def linked(endpoint):
    with Link(endpoint) as link:
        threading.Thread(target=link.serve_forever, daemon=True).start()
        try:
            yield link
        finally:
            link.shutdown()


def versioned_bucket(access):
    s3 = client(SimpleNamespace(access=access), "s3")
    s3.create_bucket(Bucket="data")
    s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
    return s3


def add_target(cluster, name, port, access, *options):
    url = f"s3+http://127.0.0.1:{port}/data"
    line = ("target", "add", name, url, "--login", access.access_key, "--password-file", "-", *options)
    run(cluster, *line, input=access.secret_key)


def run(cluster, *words, **options):
    done = cluster.run_command(*words, check=False, env=os.environ | {"TRILITH_DIR": str(cluster.folder)}, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def write(s3, draw, count):
    """Overwrite and delete keys. One object is uploaded in parts."""
    key = {"Bucket": "data", "Key": draw.choice(KEYS)}
    upload = key | {"UploadId": s3.create_multipart_upload(**key, ChecksumAlgorithm="CRC32C")["UploadId"]}
    parts = []
    for number, size in enumerate((5 * MIB, 5 * MIB + 1, 1000), 1):
        done = s3.upload_part(**upload, PartNumber=number, Body=draw.randbytes(size), ChecksumAlgorithm="CRC32C")
        parts.append({"PartNumber": number, "ETag": done["ETag"], "ChecksumCRC32C": done["ChecksumCRC32C"]})
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    for number in range(count):
        key = {"Bucket": "data", "Key": draw.choice(KEYS)}
        body = draw.randbytes(draw.choice([0, 100, 100_000]))
        s3.put_object(**key, Body=body, Metadata={"number": str(number)}, Tagging=f"n={number}")
        if draw.random() < 0.15:
            s3.delete_object(**key)


def history(s3):
    """The versions of each key from the newest on, as they are read; and the keys that are deleted now."""
    listed = s3.list_object_versions(Bucket="data")
    assert not listed["IsTruncated"]

    def read(one):
        name = {"Bucket": "data", "Key": one["Key"], "VersionId": one["VersionId"]}
        got = s3.get_object(**name, ChecksumMode="ENABLED")
        checksum = got.get("ChecksumCRC32") or got.get("ChecksumCRC32C")
        content, tags = hashlib.sha256(got["Body"].read()).hexdigest(), s3.get_object_tagging(**name)["TagSet"]
        return one["Key"], content, got["ETag"], checksum, got["Metadata"].get("number"), tags

    with ThreadPoolExecutor(4) as pool:
        versions = list(pool.map(read, listed["Versions"]))
    return versions, sorted((one["Key"], one["IsLatest"]) for one in listed.get("DeleteMarkers", ()))


def test_a_second_cluster_and_minio_get_every_version_once_and_in_order(folder):
    (folder.parent / "minio").mkdir()
    with ExitStack() as stack:
        stores = {"minio": stack.enter_context(other_stores.minio(folder.parent / "minio"))}
        stores["second"] = stack.enter_context(LocalCluster(init_cluster(folder.parent / "b"))).access()
        first = stack.enter_context(LocalCluster(init_cluster(folder)))
        s3, draw = versioned_bucket(first.access()), Random(1)
        copies = [versioned_bucket(access) for access in stores.values()]
        links = [stack.enter_context(linked(access.endpoint)) for access in stores.values()]
        write(s3, draw, 30)
        for (name, access), link in zip(stores.items(), links, strict=True):
            add_target(first, name, link.server_address[1], access)
            run(first, "target", "test", name)
            run(first, "replication", "add", "data", name)

        def allow(size):
            for link in links:
                link.allowance, link.cuts = size, False

        def stall_in_a_transfer():
            allow(8 * MIB)
            block_until(lambda: all(link.allowance <= 0 for link in links), logs=first.log_tails)

        write(s3, draw, 30)
        block_until(lambda: all(one["error"] and one["waiting"] > 30 for one in first.status()["replication"]))
        stall_in_a_transfer()
        first.send_signal("steward-1")
        write(s3, draw, 30)
        stall_in_a_transfer()
        first.send_signal("steward-1", signal.SIGSTOP)
        try:
            allow(math.inf)
            write(s3, draw, 30)
        finally:
            first.send_signal("steward-1", signal.SIGCONT)

        shown = json.loads(run(first, "replication", "list", "data", "--wait", "--json"))
        assert [(one["waiting"], one["error"]) for one in shown["links"]] == [(0, "")] * 2
        expected = history(s3)
        assert len(expected[0]) == 124
        for copy in copies:
            assert history(copy) == expected


@pytest.mark.parametrize("start", [other_stores.minio, other_stores.seaweedfs, other_stores.garage])
def test_other_stores_end_on_the_current_objects(folder, start):
    """Without versioning, and with the default checksum of this cluster."""
    (folder.parent / "other").mkdir()
    with start(folder.parent / "other") as access, LocalCluster(init_cluster(folder)) as first:
        region = "garage" if start is other_stores.garage else "us-east-1"
        s3 = versioned_bucket(first.access())
        with S3Client(access, region=region) as other:
            other.call("PUT", "/data").body()
            add_target(first, "other", access.endpoint.rpartition(":")[2], access, "--region", region)
            if start is other_stores.garage:
                run(first, "target", "set", "other", "--allow-loss", "tags")
            run(first, "replication", "add", "data", "other")
            write(s3, Random(2), 20)
            Http(first.access())("PUT", "/buckets/data/objects/plain", b"without a checksum")
            run(first, "replication", "list", "data", "--wait")
            listed = other.get_xml("/data", {"list-type": "2"}).all("Contents")
            copies = {node.value("Key"): node.value("ETag") for node in listed}
        assert copies == {one["Key"]: one["ETag"] for one in s3.list_objects_v2(Bucket="data")["Contents"]}


@pytest.mark.bench
@pytest.mark.parametrize("size", [1024, 16384])
def test_small_objects_over_https_beside_rclone(folder, monkeypatch, size):
    """Prints the rates, so run it with -s. Both copy the same bucket to MinIO, and trust the system's CAs and
    MinIO's. TRILITH_SMALL_OBJECTS sets the number of objects."""
    if not shutil.which("rclone"):
        pytest.skip("needs rclone on PATH")
    count, home, seconds = int(os.environ.get("TRILITH_SMALL_OBJECTS", "300")), folder.parent / "minio", {}
    with ExitStack() as stack:
        minio = stack.enter_context(other_stores.minio(home, secure=True))
        bundles = (Path("/etc/ssl/certs/ca-certificates.crt"), Path(minio.ca_file))
        (home / "bundle.pem").write_bytes(b"".join(one.read_bytes() for one in bundles if one.exists()))
        monkeypatch.setenv("SSL_CERT_FILE", str(home / "bundle.pem"))
        first = stack.enter_context(LocalCluster(init_cluster(folder)))
        s3, other = versioned_bucket(first.access()), stack.enter_context(S3Client(minio))

        def fill(start):
            with S3Client(first.access()) as writer:
                for number in range(start, count, 8):
                    writer.send_bytes("PUT", f"/data/{number}", Random(number).randbytes(size), {}).body()

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(fill, range(8)))
        for bucket in ("rclone", "replication"):
            other.call("PUT", f"/{bucket}").body()
            other.send_bytes("PUT", f"/{bucket}", ENABLED, {"versioning": ""}).body()
        environment = {name: os.environ[name] for name in ("PATH", "SSL_CERT_FILE")} | {"HOME": str(home)}
        for name, access in (("HERE", first.access()), ("THERE", minio)):
            remote = {"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": access.endpoint}
            remote |= {"ACCESS_KEY_ID": access.access_key, "SECRET_ACCESS_KEY": access.secret_key}
            environment |= {f"RCLONE_CONFIG_{name}_{option}": value for option, value in remote.items()}
        login = ("--login", minio.access_key, "--password-file", "-")
        run(first, "target", "add", "far", f"s3+{minio.endpoint}/replication", *login, input=minio.secret_key)

        began = time.monotonic()
        subprocess.run(["rclone", "-q", "copy", "here:data", "there:rclone"], env=environment, check=True)
        seconds["rclone"], began = time.monotonic() - began, time.monotonic()
        run(first, "replication", "add", "data", "far", "--wait")
        seconds["replication"] = time.monotonic() - began

        expected = {one["Key"]: one["ETag"] for one in s3.list_objects_v2(Bucket="data")["Contents"]}
        other.close()
        for bucket, taken_s in seconds.items():
            listed = other.get_xml(f"/{bucket}", {"list-type": "2"}).all("Contents")
            assert {node.value("Key"): node.value("ETag") for node in listed} == expected
            print(f"{bucket}: {count / taken_s:,.0f} objects of {size} bytes a second")  # noqa: T201
