"""Writes to erasure-coded buckets on real daemons."""

import msgspec
import pytest

from api.core.data.coding.placement import preferred_disks_for_stripe
from api.core.operations.values import ObjectToCopy, RequestedPart
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.ranges import Span
from cluster.errors import Unavailable
from cluster.limits import CHUNK_BYTES, MIB, Limits
from cluster.placement import Placement
from metaraft.protocol.commands.chunks import MarkGarbage
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.chunk_daemons import all_returned
from tests.api.core.data.striped import coded_operations, file_of, put_whole, stop, stored_bytes, stripes_of
from tests.api.local_operations import NOTHING_EXPECTED, PLAIN, Body
from tests.polling import until
from tests.seeded import random_bytes


async def put_body(o, key, body, size):
    await o.do.objects.put(
        "bucket", key, PLAIN, body, size=size, expected=NOTHING_EXPECTED, condition=NO_CONDITION, call=o.call()
    )


async def test_a_stripe_lies_on_its_homes_in_half_the_space_of_three_replicas(tmp_path):
    async with coded_operations(tmp_path) as o:
        data = random_bytes(CHUNK_BYTES + 70_000)
        _, stripes = await put_whole(o, "k", data)
        disks = o.meta.state.ask(GetSpace()).space.disks
        for stripe in stripes:
            assert stripe.holders == [
                (disk_id,)
                for disk_id in preferred_disks_for_stripe(stripe.chunk_id, ErasureCoded(4, 2), Placement(disks))
            ]
        assert 1.5 * len(data) < stored_bytes(o) < 1.55 * len(data)
        assert await o.get("k") == data
        await all_returned(o.disks)


async def test_small_parts_keep_replicas_also_if_their_size_was_not_announced(tmp_path):
    async with coded_operations(tmp_path) as o:
        for size, scheme in ((5000, Replicated(3)), (MIB - 1, Replicated(3)), (MIB, ErasureCoded(4, 2))):
            for announced in (size, None):
                data = random_bytes(size)
                await put_body(o, "k", Body(data), announced)
                assert (await o.find("k")).version.body.parts[0].scheme == scheme
                assert await o.get("k") == data
        assert not o.meta.state.ask(GetSpace()).space.under_replicated


@pytest.mark.exhaustive
async def test_equal_chunks_of_zeros_are_stored_once(tmp_path):
    async with coded_operations(tmp_path) as o:
        zeros = bytes(2 * CHUNK_BYTES)
        await o.put("first", zeros)
        _, stripes = await put_whole(o, "second", zeros[:CHUNK_BYTES])
        assert (stripes[0].count, len(o.chunks_on_disks())) == (3, 6)
        await stop(o, 0, 1)
        assert await o.get("first") == zeros


@pytest.mark.parametrize("in_mid_part", [False, True])
@pytest.mark.exhaustive
async def test_writes_go_on_without_a_zone_and_survive_the_loss_of_another(tmp_path, in_mid_part):
    async with coded_operations(tmp_path) as o:
        data = random_bytes(CHUNK_BYTES * in_mid_part + 2 * MIB)

        async def body():
            yield data[: -2 * MIB]
            if in_mid_part:
                await until(lambda: len(o.chunks_on_disks()) == 6 and not o.disks.budget.lent_bytes)
            for number in (4, 5):
                await o.disks.stop(number)
            yield data[-2 * MIB :]

        await put_body(o, "k", body(), len(data))
        last = stripes_of(o, await o.find("k"))[-1]
        assert sorted(map(len, last.holders)) == [1, 1, 1, 1, 2, 2]

        async def reported():
            return [
                one
                for node in o.disks.clients[:4]
                for one in (await node.next_under_replicated(deadline=float("inf")))[0]
            ]

        assert await until(reported, lambda ids: len(ids) > 1) == [last.fragments[0].fragment_id] * 2  # zones a and b
        await stop(o, 0, 1)
        assert await o.content(await o.find("k"), len(data) - 2 * MIB) == data[-2 * MIB :]
        with pytest.raises(Unavailable, match="only zone b accepts"):
            await o.put("refused", data)
        await all_returned(o.disks)


async def test_a_zone_that_hangs_does_not_stall_a_write(tmp_path):
    async with coded_operations(tmp_path, slow_replica_s=0.2, request_deadline_s=600, transfer_idle_s=600) as o:
        for number in (2, 3):
            o.disks.files[number].gate.clear()
        data = random_bytes(2 * MIB)
        await o.put("k", data)
        await stop(o, 0, 1)
        assert await o.get("k") == data


async def test_the_fragment_of_a_failing_disk_goes_to_another_in_its_zone(tmp_path):
    async with coded_operations(tmp_path, slow_replica_s=600) as o:
        o.disks.files[0].fail = True
        _, [stripe] = await put_whole(o, "k", random_bytes(MIB))
        assert sorted(disks[0][-1] for disks in stripe.holders) == [2, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_commit_that_the_horizon_overtakes_renews_its_fragments_or_fails(tmp_path, is_deleted):
    async with coded_operations(tmp_path) as o:
        data = random_bytes(MIB)
        _, [stripe] = await put_whole(o, "earlier", data)

        async def collect(call):
            if isinstance(call, PutObject):
                o.meta.before = None
                o.meta.state.do(MarkGarbage(0, 1))
                o.meta.state.do(MarkGarbage(o.meta.state.ask(GetSpace()).space.revision, 1))
                if is_deleted:
                    file_of(o, stripe.fragments[3]).unlink()

        o.meta.before = collect
        if is_deleted:
            with pytest.raises(Unavailable, match="3 of 4 required fragments"):
                await o.put("k", data)
        else:
            await o.put("k", data)
            assert sum(isinstance(command, PutObject) for command in o.meta.commits) == 3
            assert await o.get("k") == data


@pytest.mark.exhaustive
async def test_copies_between_schemes_share_the_files(tmp_path):
    async with coded_operations(tmp_path) as o:
        await o.do.buckets.create("plain", o.call())
        await o.do.buckets.create("narrow", o.call(), ErasureCoded(2, 1))
        buckets, data = ("bucket", "plain", "narrow"), random_bytes(MIB + 5)
        for bucket in buckets:
            await o.put("k", data, bucket)  # one chunk id under three schemes
        await until(lambda: len(o.chunks_on_disks()) == 10)
        for target in buckets:
            upload, parts = await o.begin("parts", target), []
            for number, source in enumerate(buckets, 1):
                conditions = {"source_condition": NO_CONDITION, "call": o.call()}
                into = (target, "parts", upload.upload_id, number)
                await o.copy(ObjectToCopy(source, "k"), "copy", target)
                assert await o.get("copy", target) == data
                part = await o.do.upload_parts.copy(
                    ObjectToCopy(source, "k"), lambda size: Span(7, size), into, **conditions
                )
                parts.append(RequestedPart(number, f'"{part.etag}"'))
            await o.complete(upload, *parts, bucket=target)
            assert await o.get("parts", target) == 3 * data[7:]
        assert len(o.chunks_on_disks()) == 10


@pytest.mark.exhaustive
async def test_an_object_larger_than_the_transfer_memory_is_written_and_decoded(tmp_path):
    limits = Limits(disk_reserve_bytes=0, transfer_memory_bytes_max=16 * MIB)
    async with coded_operations(tmp_path, limits=limits, memory_wait_s=600) as o:
        data = random_bytes(11 * CHUNK_BYTES)  # more stripes than come with the version
        await o.put("k", data)
        await stop(o, 2, 3)
        assert await o.get("k") == data
        await all_returned(o.disks)


@pytest.mark.exhaustive
async def test_the_largest_put_fits_a_command_with_every_scheme_and_a_zone_down(tmp_path):
    async with coded_operations(tmp_path, ErasureCoded(10, 5), "aaaaabbbbbccccc") as o:
        await stop(o, *range(5))
        await o.put("k", random_bytes(MIB))
        [put] = [command for command in o.meta.commits if isinstance(command, PutObject)]
        [chunk], [part], limits = put.chunks, put.body.parts, Limits()
        acks = sum(len(fragment.acks) for fragment in chunk.fragments)
        size = len(msgspec.msgpack.encode((chunk, part.chunks))) + 4 * acks  # later revisions take more bytes
        assert acks == 20
        assert size * limits.put_bytes_max // CHUNK_BYTES < 0.9 * limits.command_bytes_max
