"""Defines the workloads of `trilith chaos measure minio`, and measures them with the Go program in `client/`."""

import os
import subprocess
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from subprocess import PIPE
from typing import Self

from chaos.bench.minio.stores import BUCKET, CODED_BUCKET, Store
from chaos.harness.programs import run_program
from cluster.errors import Unavailable
from cluster.limits import GIB, KIB, MIB


@dataclass(frozen=True)
class Workload:
    """An operation that several clients repeat. `stored` is the number of objects that are written beforehand, for the
    operation to read or delete."""

    title: str
    operation: str
    clients: int
    size: int
    stored: int = 0
    bucket: str = BUCKET


TRANSFERS = {
    "put-single": Workload("PUT 4 KiB", "put", 1, 4 * KIB),
    "put-small": Workload("PUT 4 KiB", "put", 16, 4 * KIB),
    "put-trailer": Workload("PUT 4 KiB, as sent by the AWS SDKs", "trailer", 16, 4 * KIB),
    "get-small": Workload("GET 4 KiB", "get", 16, 4 * KIB, 1000),
    "get-crowd": Workload("GET 4 KiB", "get", 256, 4 * KIB, 1000),
    "connect": Workload("GET 4 KiB, on a new connection", "connect", 16, 4 * KIB, 1000),
    "head": Workload("HEAD", "head", 16, 4 * KIB, 1000),
    "delete": Workload("DELETE", "delete", 16, 4 * KIB, 3000),
    "put-packed": Workload("PUT 64 KiB", "put", 16, 64 * KIB),
    "get-packed": Workload("GET 64 KiB", "get", 16, 64 * KIB, 1000),
    "put-medium": Workload("PUT 1 MiB", "put", 16, MIB),
    "get-medium": Workload("GET 1 MiB", "get", 16, MIB, 64),
    "range": Workload("ranged GET of 64 KiB to 1 MiB", "range", 16, 64 * MIB, 1),
    "put-large": Workload("PUT 8 MiB", "put", 8, 8 * MIB),
    "put-coded": Workload("PUT 8 MiB, erasure coding 4+2", "put", 8, 8 * MIB, 0, CODED_BUCKET),
    "get-large": Workload("GET 8 MiB", "get", 8, 8 * MIB, 32),
    "get-coded": Workload("GET 8 MiB, erasure coding 4+2", "get", 8, 8 * MIB, 32, CODED_BUCKET),
    "get-huge": Workload("GET 1 GiB", "get", 1, GIB, 1),
    "parts": Workload("multipart upload of 64 MiB", "parts", 4, 64 * MIB),
    "mixed": Workload("mixed 64 KiB", "mixed", 16, 64 * KIB, 1000),
}

# The client sets these buckets up by their names: SSE-S3; and object lock, a policy, a lifecycle rule and tags.
_ENCRYPTED, _CONFIGURED = "encrypted", "configured"

OTHER_OPERATIONS = {
    "first-medium": Workload("first GET of 1 MiB", "first", 16, MIB, 512),
    "first-large": Workload("first GET of 8 MiB", "first", 8, 8 * MIB, 64),
    "put-encrypted": Workload("PUT 8 MiB, SSE-S3", "put", 8, 8 * MIB, 0, _ENCRYPTED),
    "get-encrypted": Workload("GET 8 MiB, SSE-S3", "get", 8, 8 * MIB, 32, _ENCRYPTED),
    "copy-small": Workload("CopyObject 4 KiB", "copy", 16, 4 * KIB, 1000),
    "copy-large": Workload("CopyObject 8 MiB", "copy", 8, 8 * MIB, 32),
    "copy-part": Workload("multipart copy of 8 MiB", "copy-part", 8, 8 * MIB, 32),
    "one-part": Workload("multipart upload of 64 KiB", "one-part", 16, 64 * KIB),
    "delete-many": Workload("DeleteObjects of 100 keys", "delete-many", 4, KIB, 3000),
    **{
        name: Workload(title, name, 16, 4 * KIB, stored, bucket)
        for name, title, stored, bucket in [
            ("head-missing", "HEAD of a missing key", 1000, BUCKET),
            ("get-missing", "GET of a missing key", 1000, BUCKET),
            ("get-unchanged", "conditional GET, not modified", 1000, BUCKET),
            ("get-presigned", "GET 4 KiB, presigned", 1000, BUCKET),
            ("post", "PostObject 4 KiB", 0, BUCKET),
            ("attributes", "GetObjectAttributes", 1000, BUCKET),
            ("get-tags", "GetObjectTagging", 1000, BUCKET),
            ("put-tags", "PutObjectTagging", 1000, BUCKET),
            ("delete-tags", "DeleteObjectTagging", 1000, BUCKET),
            ("get-hold", "GetObjectLegalHold", 1000, _CONFIGURED),
            ("put-hold", "PutObjectLegalHold", 1000, _CONFIGURED),
            ("put-retention", "PutObjectRetention", 1000, _CONFIGURED),
            ("abort", "create and abort an upload", 0, BUCKET),
            ("list-parts", "ListParts", 0, BUCKET),
            ("list-uploads", "ListMultipartUploads", 0, BUCKET),
            ("list", "list 1,000 keys", 1000, BUCKET),
            ("list-versions", "list 1,000 versions", 1000, _CONFIGURED),
            ("list-folders", "list 100 folders", 1000, BUCKET),
            ("list-folder", "list a folder of 10 keys", 1000, BUCKET),
            ("list-buckets", "ListBuckets", 0, BUCKET),
            ("head-bucket", "HeadBucket", 0, BUCKET),
            ("create-bucket", "create and delete a bucket", 0, BUCKET),
            ("get-versioning", "GetBucketVersioning", 0, _CONFIGURED),
            ("get-policy", "GetBucketPolicy", 0, _CONFIGURED),
            ("put-policy", "PutBucketPolicy", 0, _CONFIGURED),
            ("get-lifecycle", "GetBucketLifecycleConfiguration", 0, _CONFIGURED),
            ("put-lifecycle", "PutBucketLifecycleConfiguration", 0, _CONFIGURED),
            ("get-bucket-tags", "GetBucketTagging", 0, _CONFIGURED),
            ("put-bucket-tags", "PutBucketTagging", 0, _CONFIGURED),
        ]
    },
}

RANDOM_READS = {
    "get-random": Workload("GET 4 KiB of a random key", "get-random", 16, 4 * KIB, 100_000, "random"),
    "head-random": Workload("HEAD of a random key", "head-random", 16, 4 * KIB, 100_000, "random"),
}
"""Reads that no cache helps. A user whose policy names a folder sends them, beside 20 PUTs a second."""

WORKLOADS = TRANSFERS | OTHER_OPERATIONS | RANDOM_READS


@dataclass(frozen=True)
class WorkloadSpeed:
    """The measured operations per second, and the servers' CPU time per operation."""

    per_s: float
    cpu_ms: float
    cpu_ms_by_role: dict[str, float]

    @classmethod
    def median_of(cls, rounds: Sequence[Self]) -> Self:
        """Combine the speeds of several benchmark rounds by taking the median of each field."""
        roles = {role: median(one.cpu_ms_by_role[role] for one in rounds) for role in rounds[0].cpu_ms_by_role}
        return cls(median(one.per_s for one in rounds), median(one.cpu_ms for one in rounds), roles)


def compile_go_client(folder: Path) -> Path:
    """Compile the Go client into `folder`, and return the executable's path. Raises Refused (ProgramFailed) if the
    build fails."""
    run_program("go", "build", "-C", Path(__file__).parent / "client", "-buildvcs=false", "-o", folder / "client")
    return folder / "client"


def measure_workload_round(
    client: Path, store: Store, name: str, seconds: float, during_timing: AbstractContextManager[object] | None = None
) -> WorkloadSpeed:
    """Run one round of a workload on a store. The timed part runs inside the context manager `during_timing`.

    Raises Unavailable (BenchmarkFailed) if an operation fails, and OSError if a server has exited.
    """
    workload, access = WORKLOADS[name], store.access
    line = [str(client), f"-endpoint={access.endpoint}", f"-prefix={name}", f"-duration={seconds:f}s"]
    line += [f"-{flag}={value}" for flag, value in vars(workload).items() if flag != "title"]
    environ = {
        "PATH": os.environ["PATH"],
        "AWS_ACCESS_KEY_ID": access.access_key,
        "AWS_SECRET_ACCESS_KEY": access.secret_key,
        "SSL_CERT_FILE": access.ca_file or os.devnull,
    }
    with subprocess.Popen(line, env=environ, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as process:  # noqa: S603
        try:
            assert process.stdout is not None
            process.stdout.readline()  # waits until the client has stored the initial objects
            with during_timing or nullcontext():
                before_s = {role: servers.cpu_s() for role, servers in store.roles().items()}
                output, error = process.communicate("\n")
                used_s = {role: servers.cpu_s() - before_s[role] for role, servers in store.roles().items()}
        finally:
            process.kill()
    if process.returncode:
        raise Unavailable("BenchmarkFailed", f"{workload.title} failed on {store.name}: {error.strip()}")
    operations, took_s = map(float, output.split())
    roles = {role: 1000 * cpu_s / operations for role, cpu_s in used_s.items()}
    return WorkloadSpeed(operations / took_s, sum(roles.values()), roles)
