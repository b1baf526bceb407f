"""The digests of uploads that share the threads of one process."""

import hashlib

import pytest
import trio

from api.core.data.buffers import SMALL_BYTES, BufferPool
from cluster.limits import CHUNK_BYTES, MIB
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes


@pytest.mark.parametrize("headers", [{}, {"x-amz-server-side-encryption": "AES256"}], ids=["plain", "encrypted"])
async def test_each_of_several_concurrent_uploads_gets_its_md5(monkeypatch, headers):
    async def put_and_check_etag(path, body):
        response = await cluster.call("PUT", path, body, headers=headers)
        assert response.json["etag"].strip('"') == hashlib.md5(body).hexdigest()
        assert (await cluster.get(path)).body == body

    monkeypatch.setattr("api.core.data.writer.available_cores_rounded_up", lambda: 2)
    # Without a second buffer, encryption overwrites the bytes that the MD5 must have read.
    monkeypatch.setattr(BufferPool, "maybe_acquire_same_kind_of_buffer", lambda *_: None)
    async with running_cluster(members=1) as cluster, trio.open_nursery() as nursery:
        for size in (SMALL_BYTES + 1, MIB - 1, MIB, MIB + 63, 3 * MIB, CHUNK_BYTES + 1):
            nursery.start_soon(put_and_check_etag, f"/objects/default/{size}", random_bytes(size))
