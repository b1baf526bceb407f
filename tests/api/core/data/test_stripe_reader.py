"""Reads of stripes on real daemons, with fragments that are missing, corrupt or slow."""

from contextlib import nullcontext
from itertools import combinations, product
from random import Random

import pytest
from msgspec.structs import replace

from api.core.data import stripe_reader
from api.core.data.coding.fragments import StripeLayout
from chunkd.protocol.client import ChunkClient
from cluster.errors import Corrupt, Unavailable
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES, MIB
from metaraft.protocol.commands.chunks import MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.stripes import GetStripes, StripesFound
from tests.api.chunk_daemons import all_returned
from tests.api.core.data.striped import ZONES, coded_operations, daemon_of, file_of, put_whole, skipping_as_slow, stop
from tests.polling import until
from tests.seeded import random_bytes

SIZE = 24 * BLOCK_BYTES - 1234
"""Each data fragment of the schemes here has a payload, and the last one ends within a block."""


@pytest.fixture
def fetched(monkeypatch):
    """The id and the length of each get."""
    gets, original = [], ChunkClient.get

    def get(self, chunk_id, offset, length, **options):
        gets.append((chunk_id, length))
        return original(self, chunk_id, offset, length, **options)

    monkeypatch.setattr(ChunkClient, "get", get)
    return gets


def patterns(scheme, count):
    """All ways in which this many fragments are each lost or corrupt."""
    kinds = [*product(("lost", "corrupt"), repeat=count)]
    return [dict(zip(some, how, strict=True)) for some in combinations(range(scheme.disks), count) for how in kinds]


async def read_until_error(o, found, start, stop):
    data = bytearray()
    try:
        async with o.disks.reader.open(found, start, stop, trace_id="") as pieces:
            async for piece in pieces:
                data += piece
    except Corrupt as error:
        return data, error.code
    return data, None


@pytest.mark.parametrize("scheme", ZONES, ids=str)
@pytest.mark.parametrize("each", [8, pytest.param(None, marks=pytest.mark.soak)], ids=["some", "all"])
@pytest.mark.exhaustive
async def test_up_to_m_faults_yield_the_right_bytes_and_more_never_wrong_ones(tmp_path, monkeypatch, scheme, each):
    monkeypatch.setattr("api.core.data.reader._REPORTS_MAX", 0)  # a quarantine would race with the next pattern
    monkeypatch.setattr("chunkd.verifier.STEP_WAIT_S_MAX", 3600)  # and so would the scrub
    draw = Random(str(scheme))
    async with coded_operations(tmp_path, scheme, most_s=1800, slow_replica_s=600, reconnect_s=5) as o:
        data = random_bytes(SIZE)
        found, [stripe] = await put_whole(o, "k", data)
        files, shape = [file_of(o, fragment) for fragment in stripe.fragments], StripeLayout(scheme, SIZE)
        valid = [file.read_bytes() for file in files]
        for count in range(1, scheme.m + 2):
            possible = patterns(scheme, count)
            limit = each or (len(possible) if count <= scheme.m else 200)
            for pattern in draw.sample(possible, min(limit, len(possible))):
                at = draw.randrange(shape.payload_bytes(scheme.k - 1))  # the same block of each, which is the worst
                around = min(pattern) % scheme.k * shape.slice_bytes + at
                spans = [(0, SIZE), (draw.randint(0, around), draw.randint(around + 1, SIZE))]
                for index, fault in pattern.items():
                    files[index].flip(at) if fault == "corrupt" else files[index].unlink()
                for start, end in spans:
                    read, error = await read_until_error(o, found, start, end)
                    assert read == data[start : start + len(read) if error else end], (pattern, start, end)
                    assert error == (None if count <= scheme.m else "NoGoodCopy"), (pattern, start, end)
                for index, fault in pattern.items():
                    files[index].flip(at) if fault == "corrupt" else files[index].write_bytes(valid[index])
        await all_returned(o.disks)


@pytest.mark.exhaustive
async def test_only_the_needed_blocks_are_read_and_nothing_is_decoded_without_a_fault(tmp_path, monkeypatch, fetched):
    async with coded_operations(tmp_path, slow_replica_s=600) as o:
        data = random_bytes(CHUNK_BYTES)
        found, [stripe] = await put_whole(o, "k", data)
        with monkeypatch.context() as patched:
            patched.delattr(stripe_reader, "compute_fragments")
            assert await o.content(found, 3 * MIB + 5, 3 * MIB + 105) == data[3 * MIB + 5 :][:100]
        assert fetched == [(stripe.fragments[1].fragment_id, 100)]
        await stop(o, *(daemon_of(o, stripe.holders[index][0]) for index in (1, 3)))
        hash_list = 4096
        for start, stop_at, needed in ((3 * MIB + 5, 3 * MIB + 105, 4 * BLOCK_BYTES), (0, CHUNK_BYTES, CHUNK_BYTES)):
            fetched.clear()
            assert await o.content(found, start, stop_at) == data[start:stop_at]
            assert sum(length for _, length in fetched) == needed + hash_list


@pytest.mark.exhaustive
async def test_corrupt_blocks_at_different_offsets_of_all_fragments_are_survived(tmp_path, monkeypatch):
    monkeypatch.setattr("api.core.data.reader._REPORTS_MAX", 0)
    async with coded_operations(tmp_path) as o:
        data = random_bytes(SIZE)
        _, [stripe] = await put_whole(o, "k", data)
        for index, fragment in enumerate(stripe.fragments):
            file_of(o, fragment).flip(index * BLOCK_BYTES)
        assert await o.get("k") == data


async def test_a_corrupt_fragment_is_reported_to_its_daemon(tmp_path):
    async with coded_operations(tmp_path) as o:
        data = random_bytes(SIZE)
        _, [stripe] = await put_whole(o, "k", data)
        path = file_of(o, stripe.fragments[2])
        path.flip(100_000)
        assert await o.get("k") == data
        await until(lambda: not path.exists())  # in quarantine, where the steward finds it


@pytest.mark.parametrize("fault", ["hangs", "stops"])
async def test_a_fragment_is_replaced_in_mid_stream(tmp_path, monkeypatch, fault):
    monkeypatch.setattr("api.core.data.stripes_ahead.StripePrefetcher.prefetch_upcoming_stripes", lambda *_: None)
    async with coded_operations(tmp_path, ErasureCoded(2, 1), slow_replica_s=0.2) as o:
        data, read = random_bytes(4 * MIB), bytearray()
        found, [stripe] = await put_whole(o, "k", data)
        number = daemon_of(o, stripe.holders[1][0])
        o.disks.clients[number].cached_files = None  # the page cache would serve the fragment without its daemon
        if fault == "hangs":
            o.disks.files[number].gate.clear()
        with skipping_as_slow(o, number) if fault == "hangs" else nullcontext():
            async with o.disks.reader.open(found, 0, len(data), trace_id="") as pieces:
                read += await anext(pieces)
                if fault == "stops":
                    await o.disks.stop(number)
                async for piece in pieces:
                    read += piece
        assert read == data


async def test_a_client_that_pauses_holds_no_window(tmp_path, monkeypatch):
    monkeypatch.setattr(stripe_reader, "LINGER_S", 0.0)
    async with coded_operations(tmp_path) as o:
        data, read = random_bytes(SIZE), bytearray()
        found, [stripe] = await put_whole(o, "k", data)
        await stop(o, daemon_of(o, stripe.holders[0][0]))
        async with o.disks.reader.open(found, 0, SIZE, trace_id="") as pieces:
            async for piece in pieces:
                await until(lambda: o.disks.budget.lent_bytes < CHUNK_BYTES)
                read += piece
        assert read == data


async def test_too_many_stopped_daemons_are_no_corruption(tmp_path):
    async with coded_operations(tmp_path) as o:
        await o.put("k", random_bytes(SIZE))
        await stop(o, 0, 2, 4)
        with pytest.raises(Unavailable, match="fewer than 4 fragments"):
            await o.get("k")


async def test_fragments_are_read_from_disks_that_their_row_does_not_name(tmp_path, monkeypatch):
    async with coded_operations(tmp_path, ErasureCoded(2, 1)) as o:
        found, [stripe] = await put_whole(o, "k", data := random_bytes(SIZE))
        shifted = (replace(one, holders=stripe.holders[index - 1]) for index, one in enumerate(stripe.fragments))
        stripes, read = (replace(stripe, fragments=tuple(shifted)),), o.meta.read

        async def read_shifted(query, **options):
            return StripesFound(stripes) if isinstance(query, GetStripes) else await read(query, **options)

        monkeypatch.setattr(o.meta, "read", read_shifted)
        assert await o.content(replace(found, stripes=stripes)) == data


async def test_decoded_bytes_are_verified_against_the_id_of_the_chunk(tmp_path):
    async with coded_operations(tmp_path) as o:
        found, [stripe] = await put_whole(o, "k", random_bytes(SIZE))
        _, [other] = await put_whole(o, "other", random_bytes(SIZE))
        file_of(o, stripe.fragments[0]).unlink()
        mixed = replace(stripe, fragments=stripe.fragments[:4] + other.fragments[4:])
        assert await read_until_error(o, replace(found, stripes=(mixed,)), 0, 100) == (b"", "NoGoodCopy")


@pytest.mark.parametrize("index", [1, 3])
@pytest.mark.exhaustive
async def test_an_encrypted_part_does_not_rely_on_the_fragment_ids_in_the_metadata(tmp_path, monkeypatch, index):
    monkeypatch.setattr("api.core.data.segments.SegmentPages.is_encrypted", True)
    async with coded_operations(tmp_path) as o:
        data = random_bytes(SIZE)
        found, [stripe] = await put_whole(o, "k", data)
        _, [other] = await put_whole(o, "other", random_bytes(SIZE))
        assert await o.get("k") == data
        fragments = (*stripe.fragments[:index], other.fragments[index], *stripe.fragments[index + 1 :])
        forged = replace(found, stripes=(replace(stripe, fragments=fragments),))
        read, error = await read_until_error(o, forged, 0, SIZE)
        assert (data.startswith(read), error) == (True, "NoGoodCopy")


@pytest.mark.sample(every=3)
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (ErasureCoded(4, 2), Replicated(3)),
        (Replicated(3), ErasureCoded(4, 2)),
        (ErasureCoded(4, 2), ErasureCoded(2, 1)),
    ],
    ids=str,
)
async def test_a_read_follows_its_chunk_to_another_scheme_and_ends_if_there_is_none(tmp_path, before, after):
    async with coded_operations(tmp_path) as o:
        data = random_bytes(SIZE)

        async def store(bucket, scheme):
            await o.do.buckets.create(bucket, o.call(), scheme)
            await o.put("k", data, bucket)
            await all_returned(o.disks)

        def collect(bucket):
            for command in (DeleteObject(bucket, "k"), ReleaseChunkReferences(1000), MarkGarbage(0, 1)):
                o.meta.state.do(command)
            for one in o.meta.state.do(MarkGarbage(o.meta.state.ask(GetSpace()).space.revision, 1000)).chunks:
                for number in range(6):
                    o.disks.chunk_file(number, one.chunk_id).unlink(missing_ok=True)

        await store("old", before)
        found = await o.find("k", "old")
        await store("new", after)
        collect("old")
        assert await o.content(found) == data
        collect("new")
        with pytest.raises(Unavailable, match="was deleted"):
            await o.content(found)
