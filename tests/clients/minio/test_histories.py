"""After seeded copies, uploads and changes of metadata in a real MinIO, its folders give the bytes that it serves."""

import zlib
from base64 import b64encode
from contextlib import suppress
from http.client import HTTPException

import pytest
import trio

from tests.api.whole_cluster import ACCESS, SECRET
from tests.clients.environments import program
from tests.migration.filling import configure, put, upload
from tests.migration.stores import ENCODING, VARIABLES, Service, Store
from tests.minio_volumes.importing import with_target
from tests.seeded import random_bytes

pytestmark = pytest.mark.clients

SSE = "x-amz-server-side-encryption"
TAGS = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"


def one_of(*choices):
    return choices[random_bytes(1)[0] % len(choices)]


def write_history(store, number):
    """Write a key, and change or copy it three times. MinIO may refuse a step. Yields each path."""

    def new_path(step):
        return f"/{one_of('plain', 'versioned')}/{number}-{step}{one_of('', '.txt')}"  # MinIO compresses the latter

    def encryption():
        return one_of({}, {}, {SSE: "AES256"}, {SSE: "aws:kms"})

    path, body = new_path(0), random_bytes(one_of(0, 1, 3000, 150_000)) * 2
    if number % 3:
        checksum = {"x-amz-checksum-crc32": b64encode(zlib.crc32(body).to_bytes(4)).decode()}
        put(store, path, body, encryption() | one_of({}, checksum))
    else:
        upload(store, path, [random_bytes(1024) * 5120] * (number % 15 == 0) + [body + b"."], encryption())
    yield path
    for step in (1, 2, 3):
        copy, directive = {"x-amz-copy-source": path} | encryption(), "x-amz-metadata-directive"
        match one_of("tag", "onto itself", "onto itself", "copy", "copy"):
            case "tag":
                store.send("PUT", path, {"tagging": ""}, TAGS)
            case "onto itself":
                store.send("PUT", path, headers=copy | {directive: "REPLACE", "x-amz-meta-step": str(step)})
            case "copy":
                store.send("PUT", path := new_path(step), headers=copy | {directive: one_of("COPY", "REPLACE")})
                yield path


def served(store, paths):
    found = {}
    for path in paths:
        with suppress(HTTPException):  # some of MinIO's own copies cannot be read to their end
            if (response := store.send("GET", path)).status == 200:
                found[path] = (
                    zlib.crc32(response.body),
                    response.headers["etag"],
                    response.headers.get("x-amz-meta-step"),
                )
    return found


@pytest.mark.sample(every=2, rest="soak")
@pytest.mark.parametrize(("release", "drives", "missing"), [("minio", 4, 0), ("minio", 1, 0), ("minio@2024.02", 4, 2)])
async def test_each_object_arrives_as_minio_serves_it(release, drives, missing, tmp_path):
    folders = [tmp_path / f"d{number}" for number in range(drives)]

    def fill():
        with Service([program(release)], folders, VARIABLES | ENCODING) as minio:
            for bucket in ("/plain", "/versioned"):
                put(minio.ready(), bucket)
            configure(minio.store, "versioned", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
            return served(minio.store, [path for number in range(90) for path in write_history(minio.store, number)])

    def test(target):
        _, report = target.run("minio", *folders[missing:], "--no-users", "--json", **VARIABLES, **ENCODING)
        found = served(Store(target.access.endpoint, (ACCESS, SECRET)), expected)
        wrong = {
            path: (facts, found.get(path) or report["errors"].get(path[1:]))
            for path, facts in expected.items()
            if facts != found.get(path)
        }
        assert not wrong, str(wrong)

    expected = await trio.to_thread.run_sync(fill)
    assert len(expected) > 120
    await with_target(test, tmp_path)
