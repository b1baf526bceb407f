"""One object of 100,000 costs its own chunk, the index, and a few parts of the metadata."""

import shutil
from contextlib import ExitStack, closing
from itertools import batched

import pytest
from msgspec.structs import replace

from api.host.backup.blobs import OVERHEAD_BYTES
from api.host.backup.catalog import PACK_CHUNKS_MAX, ChunkCatalog
from api.host.backup.destination import Destination
from api.host.backup.opening import open_destination
from api.host.backup.passwords import BackupSecrets
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.limits import GIB
from metaraft.protocol.model import ChunkRef, Part, Parts, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment
from metaraft.rows.lookups import find_bucket
from metaraft.rows.schema import version_key, versions_prefix
from tests.api.cli.served import invoke
from tests.api.host.backup.site import blocking, running_site
from tests.clients.other_stores import minio

OBJECTS = 100_000


def body_of(number):
    return b"%09d\n" % number * 20


def add_objects(destination):
    """Write the packs and the version rows directly into the only run, which is far quicker than uploading them."""
    run, catalog, file = (
        destination.choose_backup_run(None),
        ChunkCatalog(destination, writes=True),
        destination.scratch / DATA_FILE,
    )
    destination.fetch_metadata(run, file)
    with closing(open_environment(file.parent, GIB, create=False)) as env, env.begin(write=True) as txn:
        bucket = find_bucket(rows := LmdbRows(txn, 0), "default")
        for numbers in batched(range(OBJECTS), PACK_CHUNKS_MAX, strict=False):
            catalog.write_pack(chunks := [(compute_id_and_hashes(body)[0], body) for body in map(body_of, numbers)])
            for number, (chunk_id, body) in zip(numbers, chunks, strict=True):
                part = Part(size := len(body), chunk_id[:16], (ChunkRef(chunk_id, 0, size, size),), bucket.scheme)
                key = version_key(versions_prefix(bucket.space, bucket.bucket_id, b"files/%d" % number), 1)
                rows.insert(key, encode_row(Version(1, 0, size, part.md5.hex(), "text/plain", Parts((part,)))))
    catalog.write_index()
    destination.write_run_manifest(run := replace(run, metadata_parts=len(destination.write_metadata(run.name, file))))
    catalog.write_pack([(compute_id_and_hashes(b"x")[0], b"x")])  # an interrupted run leaves a pack without an index
    return run


@pytest.mark.parametrize(
    "store", [pytest.param("folder", marks=pytest.mark.exhaustive), pytest.param("minio", marks=pytest.mark.clients)]
)
async def test_one_object_comes_without_the_content_of_others(tmp_path, monkeypatch, store):
    def record_fetch(destination, name, *span, fetch=Destination.fetch_file_range):
        fetched.append((name.partition("/")[0], len(data := fetch(destination, name, *span))))
        return data

    with ExitStack() as stack:
        place, key, fetched = str(tmp_path), tmp_path / "cluster.key", []
        if store == "minio":
            access = stack.enter_context(minio(tmp_path))
            place = f"{access.endpoint}/ready"
            monkeypatch.setattr("tests.api.cli.served.NO_KEYS", {})
            monkeypatch.setenv("AWS_ACCESS_KEY_ID", access.access_key)
            monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", access.secret_key)
        async with running_site(place) as site:
            await site.add()
            shutil.copy(site.base / "cluster.key", key)
        with open_destination(place, tmp_path, secrets=BackupSecrets(key)) as destination:
            run = add_objects(destination)
        monkeypatch.setattr(Destination, "fetch_file_range", record_fetch)
        await blocking(invoke, "backup", "get", place, "default/files/777", tmp_path / "out", "--cluster-key-file", key)
    assert [file.read_bytes() for file in (tmp_path / "out").iterdir()] == [body_of(777)]
    assert [size for kind, size in fetched if kind == "packs"] == [len(body_of(777)) + OVERHEAD_BYTES]
    assert sum(kind == "states" for kind, _ in fetched) < run.metadata_parts
