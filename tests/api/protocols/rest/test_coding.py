"""The coding of a bucket: chosen when it is made, changed later, or the default of the cluster."""

from contextlib import contextmanager, nullcontext

import msgspec
import pytest

from cluster.errors import Refused
from cluster.limits import MIB
from metaraft.protocol.model import ErasureCoded, Replicated
from tests.api.local_operations import running_operations
from tests.api.whole_cluster import refused, running_cluster
from tests.replicas import replicas_below
from tests.seeded import random_bytes


async def test_a_bucket_is_coded_when_it_is_made_or_later():
    async with running_cluster() as cluster:

        async def put(path, **fields):
            return await cluster.call("PUT", path, msgspec.json.encode(fields), {"content-type": "application/json"})

        made = (await put("/buckets/cold", coded="auto")).json
        assert (made["coded"], made["copies"]) == ("2+1", None)
        data = random_bytes(MIB + 1)
        await cluster.put("/buckets/cold/objects/k", data)
        await cluster.stop("chunk-1")
        assert (await cluster.get("/buckets/cold/objects/k")).body == data
        changed = await put("/buckets/default/copies", coded="2+1")
        assert changed.json == {"copies": None, "coded": "2+1", "converting": True, "disks": 3}
        assert "coded" not in (await put("/buckets/default/copies", copies=2)).json
        for path in ("/buckets/other", "/buckets/default/copies"):
            for coded in ("4+2", "1+1", "2+0", "2+3", "99+99"):
                assert (
                    "3 disks in 3 zones can support 2+1"
                    in refused(await put(path, coded=coded), 400, "InvalidArgument")["message"]
                )
            for fields in ({"coded": ""}, {"coded": "4"}, {"coded": "2+1\n"}, {"coded": "2+1", "copies": 2}):
                refused(await put(path, **fields), 400, "InvalidArgument")


@pytest.mark.parametrize(
    ("coded", "nodes", "outcome"),
    [
        ("2+1", 3, ErasureCoded(2, 1)),
        ("auto", 4, ErasureCoded(2, 2)),
        ("auto", 2, Replicated(3)),
        ("4+2", 3, "InvalidArgument"),
    ],
)
async def test_new_buckets_get_the_default_coding_and_only_auto_falls_back(tmp_path, coded, nodes, outcome):
    async with running_operations(tmp_path, nodes=nodes, up=False) as o:
        o.do.buckets._coded = coded
        try:
            result = (await o.do.buckets.create("new", o.call())).scheme
        except Refused as error:
            result = error.code
        assert result == outcome


async def test_an_encrypted_object_is_coded_and_decoded():
    async with running_cluster() as cluster:
        json = {"content-type": "application/json"}
        await cluster.call("PUT", "/buckets/cold", b'{"coded": "2+1"}', json)
        assert (await cluster.call("PUT", "/buckets/cold/encryption", b'{"mode": "SSE-S3"}', json)).status == 200
        data = random_bytes(2 * MIB + 77)
        await cluster.put("/buckets/cold/objects/k", data)
        files = [fragment.read_bytes() for fragment in replicas_below(cluster.config.path("."))]
        assert [data[:32] in file for file in files] == [False] * 3
        for lost in [None, *replicas_below(cluster.config.path("."))]:
            with nullcontext() if lost is None else moved_away(lost):
                assert (await cluster.get("/buckets/cold/objects/k")).body == data
                assert (await cluster.get("/buckets/cold/objects/k", range="bytes=-100")).body == data[-100:]


@contextmanager
def moved_away(fragment):
    data = fragment.read_bytes()
    fragment.unlink()
    yield
    fragment.write_bytes(data)
