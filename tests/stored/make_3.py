"""Makes `cluster-3.tar.xz`, which has every kind of row of level 3, and `contents-3.json`.

The program of commit dbe15e1d wrote both. In a checkout of that commit, with this file, `make.py` and `contents.py` in
its `tests/stored`:

    .venv/bin/python -m tests.stored.make_3 /tmp/three

The nodes use TCP, because a cluster on Unix sockets has no registry of node keys. The steward was stopped in the middle
of its work, so these buckets have work left:

| bucket | state |
|---|---|
| `renaming` | a job has moved one batch of its objects to `renamed` |
| `rewriting` | changes to 2+1: one version is rewritten, and one has a draft |
| `replicating` | the target `second`, which is the bucket `replica`, has `sent` and lacks `waiting` |
| `notifying` | the target `hook` has the event of `sent` and lacks that of `waiting` |
| `converting` | changes from two replicas to three |
| `repairing` | has changed so, and its chunks lack the third replica |
"""

import base64
import json
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import batched
from pathlib import Path
from typing import Any

import trio

from chaos.harness.local_cluster import LocalCluster
from cluster.config import FILE_NAME
from cluster.limits import MIB
from metaraft.protocol.commands.chunks import ConvertChunks
from tests.long_timeouts import use_long_timeouts
from tests.polling import TIMEOUT_S, block_until
from tests.stored import make
from tests.stored.contents import formatted, read_contents
from tests.stored.make import CUSTOMER_KEY, LONG

SHORT = LONG[:5000]
"""Just too long for an inline object. Encrypted content does not compress."""

LARGE = b"0123456789abcdef" * (MIB // 16)
"""Long enough to be coded."""

PARTS = (5 * LARGE, LARGE[::-1])
"""The parts of `rewriting/drafted`."""

RENAMED = [f"{number:03}" for number in range(260)]
"""The keys of the job below `from/` and `to/`, which are also their contents. A batch has 250."""


@contextmanager
def webhook() -> Iterator[tuple[str, list[str]]]:
    """The URL of a server, and the keys of the events that it has received."""
    keys = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            event = json.loads(self.rfile.read(int(self.headers["content-length"])))
            keys.extend(record["s3"]["object"]["key"] for record in event.get("Records", ()))
            self.send_response_only(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", keys
        finally:
            server.shutdown()


class Filling:
    """Writes the additions of level 3."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.folder = cluster, str(cluster.folder)
        self.rest, self.operator = make.Cluster(self.folder).json, make.Cluster(self.folder, "operator").json
        self.s3 = make.client(self.folder, "s3")

    def run(self, line: str) -> None:
        make.trilith(self.folder, *line.split())

    def bucket(self, name: str, scheme: Any = None, **settings: Any) -> None:
        self.rest("PUT", f"/buckets/{name}", scheme)
        for setting, value in settings.items():
            self.rest("PUT", f"/buckets/{name}/{setting}", value)

    def put(self, bucket: str, key: str, body: bytes = SHORT, **options: Any) -> None:
        self.s3.put_object(Bucket=bucket, Key=key, Body=body, **options)

    def upload(self, bucket: str, key: str, parts: tuple[bytes, ...]) -> None:
        upload = {"Bucket": bucket, "Key": key}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload)["UploadId"]
        for number, part in enumerate(parts, 1):
            self.s3.upload_part(**upload, PartNumber=number, Body=part)
        if key != make.UNFINISHED:
            self.rest("POST", f"/buckets/{bucket}/uploads/{upload['UploadId']}?key={key}")

    def wait(self, target: str, accept: Any) -> None:
        block_until(lambda: self.rest("GET", target), accept)

    def encryption(self) -> None:
        self.operator("POST", "/kms", {"name": "payroll", "users": ["ann"]})
        self.bucket("encrypted", encryption={"mode": "SSE-KMS", "key": "payroll"})
        for size, body in (("inline", b"secret"), ("chunk", SHORT)):
            self.put("encrypted", f"sse-s3 {size}", body, ServerSideEncryption="AES256")
            self.put("encrypted", f"sse-kms {size}", body)
            self.put("encrypted", f"sse-c {size}", body, **CUSTOMER_KEY)
        self.operator("POST", "/kms/payroll/rotate")
        for key in ("assembled", make.UNFINISHED):
            self.upload("encrypted", key, (SHORT,))

    def locks(self) -> None:
        self.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        for mode in ("GOVERNANCE", "COMPLIANCE"):
            self.put("locked", mode, ObjectLockMode=mode, ObjectLockRetainUntilDate="2099-01-01T00:00:00Z")
        self.put("locked", "held", ObjectLockLegalHoldStatus="ON")
        self.run("lock enable locked --days 30000 --yes")
        self.put("locked", "by default")

    def classes(self) -> None:
        self.bucket("coded", {"coded": "2+1"})
        self.put("coded", "large", LARGE + b"coded")
        self.put("coded", "short")
        self.operator("POST", "/classes", {"name": "STANDARD_IA", "coded": "2+1"})
        self.operator("POST", "/classes", {"name": "GLACIER", "copies": 2, "archive": True})
        self.bucket("classes")
        self.put("classes", "infrequent", LONG, StorageClass="STANDARD_IA")
        for key in ("archived", "thawed"):
            self.put("classes", key, StorageClass="GLACIER")
        self.rest("POST", "/buckets/classes/restore?key=thawed&days=30000")
        self.run("lifecycle set classes --prefix infrequent --move-days 29000 --to GLACIER --expire-days 30000")
        self.wait("/buckets/classes/lifecycle", lambda lifecycle: lifecycle["scan"])

    def snapshots(self) -> None:
        schedules = {"schedules": [{"every_s": 86400, "keep": 30}]}
        self.bucket("preserved", history={"window_s": 3650 * 86400}, schedules=schedules)
        for key in ("overwritten", "deleted", "tagged"):
            self.put("preserved", key, SHORT + key.encode())
        self.rest("POST", "/buckets/preserved/snapshots", {"label": "monday"})
        self.put("preserved", "overwritten", b"only in the history")
        self.s3.delete_object(Bucket="preserved", Key="deleted")
        self.s3.put_object_tagging(Bucket="preserved", Key="tagged", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        self.put("preserved", "moment", b"")
        self.run("bucket clone preserved clone --at monday")
        self.put("preserved", "overwritten", b"current")

    def settings(self) -> None:
        caching = {"cache_control": "max-age=60", "edge_responses": True}
        self.bucket("site", website={"index": "index.html"}, caching=caching, quota={"objects_max": 1})
        self.put("site", "index.html", b"<p>site</p>")
        self.operator("PUT", "/users/ann/quota", {"bytes_max": 100 * MIB})
        self.operator("POST", "/edges", {"name": "paris", "origins": [self.cluster.access().endpoint]})
        iam = make.client(self.folder, "iam")
        iam.create_instance_profile(InstanceProfileName="machines")
        iam.add_role_to_instance_profile(InstanceProfileName="machines", RoleName="writer")

    def targets(self) -> None:
        root = self.cluster.access()
        login = {"user": root.access_key, "secret": root.secret_key}
        self.bucket("replica", versioning={"versioning": "enabled"})
        self.operator("POST", "/targets", {"name": "second", "url": f"s3+{root.endpoint}/replica", **login})
        self.bucket("replicating")
        self.run("replication add replicating second")
        self.put("replicating", "sent")
        self.run("replication list replicating --wait")
        self.bucket("notifying", feed={"feed": True})
        with webhook() as (url, keys):
            self.operator("POST", "/targets", {"name": "hook", "url": url, "signing_secret": "whsec_" + 32 * "A"})
            self.run("notification add notifying hook")
            self.put("notifying", "sent")
            block_until(lambda: keys)

    def unfinished_work(self) -> None:
        """The steward's low rate holds the rewrite after the fragments of the first part."""
        self.bucket("renaming")
        self.bucket("renamed")
        for keys in batched(RENAMED, 100, strict=False):
            contents = {f"from/{key}": base64.b64encode(key.encode()).decode() for key in keys}
            puts = [{"op": "put", "bucket": "renaming", "key": key, "base64": contents[key]} for key in contents]
            self.rest("POST", "/_trilith/transactions", {"operations": puts})
        self.bucket("rewriting")
        self.put("rewriting", "done", LARGE)
        self.upload("rewriting", "drafted", PARTS)
        self.rest("PUT", "/buckets/rewriting/copies", {"coded": "2+1"})
        block_until(lambda: any(2 * MIB < file.stat().st_size < 3 * MIB for file in self._chunk_files()))
        self.run("process stop steward-1")
        order = {"kind": "rename", "prefix": "from/", "to_bucket": "renamed", "to_prefix": "to/"}
        self.rest("POST", "/buckets/renaming/jobs", order)
        self._add_a_replica("repairing")
        self._take_first_steps()
        self.put("replicating", "waiting", LONG)
        self.put("notifying", "waiting")
        self._add_a_replica("converting")

    def _add_a_replica(self, bucket: str) -> None:
        self.bucket(bucket, {"copies": 2})
        for key in ("stays", "deleted"):
            self.put(bucket, key, SHORT + f"{bucket} {key}".encode())
        self.rest("DELETE", f"/buckets/{bucket}/objects/deleted")
        self.rest("PUT", f"/buckets/{bucket}/copies", {"copies": 3})

    def _take_first_steps(self) -> None:
        """Begin the conversion and the job as the steward does, which itself would not stop in the middle."""
        from api.cli.session import operate  # these are the names of dbe15e1d
        from api.core.operations.jobs.running import running_jobs
        from api.steward.cluster_keys import ReloadingSealer
        from api.steward.job_batches import JobBatchRunner

        config = self.cluster.config
        epoch = int(re.findall(r'"epoch": (\d+)', Path(self.folder, "run/steward-1.log").read_text())[-1])

        async def take_turns(meta: Any, _nodes: Any) -> None:
            await meta.commit(ConvertChunks(1000, epoch), deadline=trio.current_time() + TIMEOUT_S)
            turns = JobBatchRunner(config, meta, ReloadingSealer(config.path(config.identity.cluster_key)))
            (job,) = await running_jobs(meta, trio.current_time() + TIMEOUT_S)
            while job.is_checking or not job.cursor:
                assert await turns.run_next_batch(job, epoch)

        operate(config, take_turns)

    def _chunk_files(self) -> Iterator[Path]:
        return self.cluster.folder.glob("chunk-*/space-1/??/*")


def main(folder: Path) -> None:
    """Make the cluster in `folder`, and write both files."""
    here, cluster = Path(__file__).parent, LocalCluster(folder)
    cluster.run_command("init", str(folder), "--members=1", "--apis=1", "--transport=tcp", "--port=0", "--admin-port=0")
    file = folder / FILE_NAME
    plain = file.read_text()
    file.write_text(f"{plain}\n[limits]\nrepair_bytes_per_s = {MIB // 4}\n")
    use_long_timeouts(folder)
    with cluster:
        make.fill_2(str(folder))
        filling = Filling(cluster)
        filling.encryption()
        filling.locks()
        filling.classes()
        filling.snapshots()
        filling.settings()
        filling.targets()
        filling.unfinished_work()
        (here / "contents-3.json").write_text(formatted(read_contents(str(folder), level=3)))
    file.write_text(plain)
    make.pack(str(folder), str(here / "cluster-3.tar.xz"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
