"""A bucket changes from replicas to 4+2 and back, is encrypted, and moves to another class by a rule, under load and
with kills: no read fails, and no space leaks. `TRILITH_REWRITE_MIB` sets the size of its content in the soak.
For 5120, `TMPDIR` needs 40 GiB of free space."""

import http.client
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from random import Random
from urllib.parse import urlsplit

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.limits import KIB, MIB
from cluster.local.create import ClusterOptions
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.polling import TIMEOUT_S, block_until
from tests.replicas import stored_sizes

pytestmark = [pytest.mark.probe, pytest.mark.long]

SIZES_MIB = (64, pytest.param(int(os.environ.get("TRILITH_REWRITE_MIB", "256")), marks=pytest.mark.soak))
PART_MIB = 8

CLASS_DISKS = ("chunk-4", "chunk-5", "chunk-6")

CHANGES = (
    (("bucket set default --coded 4+2",), 1.5),
    (("bucket set default --copies 3",), 3.0),
    (("bucket set default --encrypt --existing",), 3.0),
    (
        (
            f"class add STANDARD_IA --coded 2+1 --disks {','.join(CLASS_DISKS)}",
            "lifecycle set default --move-days 0 --to STANDARD_IA --larger-than 3M",
        ),
        1.5,
    ),
)
"""The commands of each change, and the space afterwards in multiples of the content."""


def block(key, number):
    """One MiB of an object."""
    return Random(f"{key} {number}").randbytes(MIB)


class Bucket:
    """The bucket `default`. Half of its content is one PUT, a quarter one multipart upload, and the rest are smaller
    objects. `mibs` has their sizes."""

    def __init__(self, cluster, total_mib):
        self.change_s = 300 + total_mib / 2  # how long one change may take, with its kills and its garbage collection
        self.load_space = max(0.5, 128 / total_mib)  # for the load's writes and garbage, in multiples of the content
        self.cluster, self.http = cluster, Http(cluster.access())
        self.mibs = {"whole": total_mib // 2, "parts": total_mib // 4 // PART_MIB * PART_MIB}
        self.mibs |= {f"smaller-{number}": 4 for number in range(total_mib // 16)}

    def fill(self):
        for key, mibs in self.mibs.items():
            if key != "parts":
                self._put(f"/objects/{key}", key, range(mibs))
        upload = self.http("POST", "/buckets/default/uploads?key=parts").json["upload_id"]
        for number, first in enumerate(range(0, self.mibs["parts"], PART_MIB), 1):
            path = f"/buckets/default/uploads/{upload}/parts/{number}?key=parts"
            self._put(path, "parts", range(first, first + PART_MIB))
        size = b'{"size": %d}' % (number * PART_MIB << 20)
        assert self.http("POST", f"/buckets/default/uploads/{upload}?key=parts", size).status in (200, 201)

    def _put(self, path, key, numbers):
        body = (block(key, number) for number in numbers)
        answer = self.http("PUT", path, body, content_length=str(len(numbers) * MIB))
        assert answer.status in (200, 201), answer.body

    def describe(self):
        return block_until(lambda: self.http("GET", "/buckets/default"), lambda answer: answer.status == 200).json

    def listing(self):
        """The versions, without their classes."""
        entries = self.http("GET", "/buckets/default/versions").json["versions"]
        return [entry | {"storage_class": None} for entry in entries if entry["key"] in self.mibs]

    def space(self, disk="chunk-*"):
        """The bytes of all replicas and fragments, in multiples of the content."""
        total = sum(size for file, size in stored_sizes(self.cluster.folder).items() if file.disk.match(disk))
        return total / (MIB * sum(self.mibs.values()))

    def read_until(self, done):
        """Read random ranges, without any retry. Returns their number."""
        random, reads = Random(1), 0
        while not done.wait(0.1):
            reads += 1
            key = random.choice([*self.mibs] if reads % 2 else ["whole", "parts"])
            number = random.randrange(self.mibs[key])
            answer = self.http("GET", f"/objects/{key}", range=f"bytes={number * MIB}-{(number + 1) * MIB - 1}")
            assert answer.status == 206, (key, answer.body)
            assert answer.body == block(key, number), (key, number)
        return reads

    def write_until(self, done):
        """Overwrite a few objects, read each back, and delete them in the end."""
        random = Random(2)
        while not done.wait(0.5):
            path, data = f"/objects/busy-{random.randrange(4)}", random.randbytes(random.choice((KIB, 2 * MIB)))
            block_until(lambda: self.http("PUT", path, data).status in (200, 201))  # noqa: B023
            assert self.http("GET", path).body == data
        for number in range(4):
            block_until(lambda: self.http("DELETE", f"/objects/busy-{number}").status != 503)  # noqa: B023

    def download_until(self, key, done):
        """One download that is so slow that it outlasts the old files."""
        access = self.cluster.access()
        with closing(http.client.HTTPConnection(urlsplit(access.endpoint).netloc, timeout=TIMEOUT_S)) as connection:
            headers = {"Authorization": f"Bearer {access.access_key}:{access.secret_key}"}
            connection.request("GET", f"/objects/{key}", headers=headers)
            response = connection.getresponse()
            for number in range(self.mibs[key]):
                pieces = []
                for _ in range(16):
                    done.wait(0.25)
                    pieces.append(response.read(MIB // 16))
                assert b"".join(pieces) == block(key, number), (key, number)

    @contextmanager
    def under_load(self):
        done = threading.Event()
        with ThreadPoolExecutor(4) as pool:
            reads = pool.submit(self.read_until, done)
            others = [pool.submit(self.write_until, done)]
            others += [pool.submit(self.download_until, key, done) for key in ("whole", "parts")]
            try:
                yield
            finally:
                done.set()
        for one in others:
            one.result()
        assert reads.result() > 0


def kill_during_the_change(bucket):
    """Kill the steward, a chunk daemon and the leader, each when the work has advanced. Returns the killed nodes."""
    cluster, killed, done_bytes = bucket.cluster, [], 0
    for name in ("steward-1", "chunk-2", None):

        def has_advanced(found, before=done_bytes):
            return not found["converting"] or found.get("rewriting", {}).get("done_bytes", 0) > before

        found = block_until(bucket.describe, has_advanced, timeout_s=bucket.change_s, logs=cluster.log_tails)
        if not found["converting"]:
            break
        killed.append(name or cluster.wait_for_leader())
        pid = cluster.send_signal(killed[-1])
        cluster.wait_until(lambda: cluster.pid(killed[-1]) not in (None, pid) and cluster.are_all_nodes_up())  # noqa: B023
        done_bytes = bucket.describe().get("rewriting", {}).get("done_bytes", 0)
    return killed


@pytest.mark.parametrize("total_mib", SIZES_MIB)
def test_a_bucket_is_coded_changed_back_encrypted_and_moved_under_load_and_with_kills(
    folder, total_mib, record_property
):
    cluster = LocalCluster(
        init_cluster(folder, ClusterOptions(chunkds=6), horizon_s=10.0, renew_s=1.0, lifecycle_day_s=2.0)
    )
    cluster.set_limits(repair_bytes_per_s=min(64 * MIB, total_mib * MIB // 10))  # slow enough for the kills
    with cluster:
        bucket = Bucket(cluster, total_mib)
        bucket.fill()
        listing = bucket.listing()
        for commands, space in CHANGES:
            began = time.monotonic()
            with bucket.under_load():
                for line in commands:
                    cluster.run_command(*line.split(), "--dir", str(folder))
                block_until(bucket.describe, lambda found: found["converting"], logs=cluster.log_tails)
                killed = kill_during_the_change(bucket)
                block_until(
                    bucket.describe,
                    lambda found: not found["converting"],
                    timeout_s=bucket.change_s,
                    logs=cluster.log_tails,
                )
                took_s = time.monotonic() - began
                block_until(bucket.space, lambda found: found < space + bucket.load_space, timeout_s=bucket.change_s)  # noqa: B023
            found = block_until(bucket.space, lambda found: space <= found < 1.02 * space, timeout_s=bucket.change_s)  # noqa: B023
            record_property(commands[-1], f"{took_s:.0f} s, killed {killed}, {found:.3f} times the content")
            assert "steward-1" in killed
            assert bucket.listing() == listing
            block_until(
                lambda: cluster.run_command("check", str(folder), "--read", check=False).stdout,
                lambda said: "no differences" in said,
                timeout_s=bucket.change_s,
            )
        headers = bucket.http.s3("HEAD", "/default/whole").headers
        assert (headers["x-amz-server-side-encryption"], headers["x-amz-storage-class"]) == ("AES256", "STANDARD_IA")
        assert sum(map(bucket.space, CLASS_DISKS)) == pytest.approx(bucket.space()), "all data is on the class's disks"
