"""Each pair of modes, each way to write and each way to read, at sizes around every boundary."""

import hashlib
from itertools import accumulate, product
from random import Random

import pytest
from awscrt.checksums import crc64nvme
from msgspec.structs import replace

from api.core.data.buffers import PIECE_BYTES, SMALL_BYTES
from api.runtime.http.ranges import Span
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.model import ErasureCoded
from tests.api.core.encryption.modes import (
    CUSTOMER,
    ENCRYPTED,
    KMS,
    KMS_DEFAULT,
    LIMITS,
    MODES,
    OTHER_CUSTOMER,
    S3,
    b64,
    name_of,
    root_call,
    running_store,
)

BOUNDARIES = (16, LIMITS.inline_bytes, BLOCK_BYTES, SMALL_BYTES, PIECE_BYTES, CHUNK_BYTES)
ALL_SIZES = (0, 1, *(boundary + step for boundary in BOUNDARIES for step in (-1, 0, 1)))
PAIRS = [*product(MODES, MODES), (KMS, KMS_DEFAULT), (CUSTOMER, OTHER_CUSTOMER)]

pairs = pytest.mark.parametrize(("origin", "mode"), PAIRS[1:], ids=name_of)


def sizes(*quick):
    return pytest.mark.parametrize(
        "sizes", [pytest.param(quick, id="some"), pytest.param(ALL_SIZES, id="all", marks=pytest.mark.exhaustive)]
    )


def cut(data):
    """Parts that do not end at a block of the cipher."""
    return [data[:5], data[5:-1], data[-1:]] if len(data) > 6 else [data]


def ranges(size):
    """Ranges that begin, end and lie across the last boundary, the ends of parts, and blocks of the cipher."""
    edge = max((boundary for boundary in BOUNDARIES if boundary < size), default=0)
    wanted = {(3, 21), (17, size), (size - 2, size), (edge - 1, edge + 1), (edge, size)}
    return sorted((start, min(stop, size)) for start, stop in wanted if 0 <= start < size)


async def check_reads(store, key, mode, parts, *, is_multipart):
    data, with_checksum = b"".join(parts), {"x-amz-checksum-mode": "ENABLED"}
    whole = await store.get(key, mode, **with_checksum)
    assert whole.body == data
    assert whole.headers["x-amz-checksum-crc64nvme"] == b64(crc64nvme(data).to_bytes(8))
    md5s = b"".join(hashlib.md5(part).digest() for part in parts)
    md5 = f"{hashlib.md5(md5s).hexdigest()}-{len(parts)}" if is_multipart else md5s.hex()
    etag = whole.headers["etag"].strip('"')
    assert (etag == md5, len(etag), etag[32:]) == (mode.has_md5_etag, len(md5), md5[32:])
    head = mode.check(await store("HEAD", f"/bucket/{key}", headers=mode.read | with_checksum))
    for name in ("etag", "content-length", "x-amz-checksum-crc64nvme"):
        assert head.headers[name] == whole.headers[name]
    for start, stop in ranges(len(data)):
        some = await store.get(key, mode, range=f"bytes={start}-{stop - 1}")
        assert (some.status, some.body == data[start:stop]) == (206, True), (start, stop)
    for number, (part, stop) in enumerate(zip(parts, accumulate(map(len, parts)), strict=True), 1):
        one = await store.get(f"{key}?partNumber={number}", mode, **with_checksum)
        assert one.body == part
        assert one.headers["x-amz-checksum-crc64nvme"] == b64(crc64nvme(part).to_bytes(8))
        assert not part or one.headers["content-range"] == f"bytes {stop - len(part)}-{stop - 1}/{len(data)}"


@pytest.mark.parametrize("mode", ENCRYPTED, ids=name_of)
@sizes(0, 17, LIMITS.inline_bytes + 1, PIECE_BYTES + 1)
@pytest.mark.exhaustive
async def test_what_is_written_is_read(mode, sizes):
    async with running_store() as store:
        for size in sizes:
            data = Random(size).randbytes(size)
            for write in (store.put, store.form):
                written = await write("k", data, mode)
                assert written.headers["x-amz-checksum-crc64nvme"] == b64(crc64nvme(data).to_bytes(8))
                await check_reads(store, "k", mode, [data], is_multipart=False)
            written = await store.multipart("k", cut(data), mode)
            assert written.value("ChecksumCRC64NVME") == b64(crc64nvme(data).to_bytes(8))
            await check_reads(store, "k", mode, cut(data), is_multipart=True)


@pytest.mark.sample("kms-customer-all", "s3-s3-all", every=2, rest="soak")
@sizes(17, BLOCK_BYTES + 1)
@pairs
@pytest.mark.exhaustive
async def test_what_is_copied_is_read(origin, mode, sizes):
    async with running_store() as store:
        for size in sizes:
            data = Random(size).randbytes(size)
            for is_multipart in (False, True):
                await (store.multipart("from", cut(data), origin) if is_multipart else store.put("from", data, origin))
                written = await store.copy("from", origin, "copy", mode)
                assert written.value("ChecksumCRC64NVME") == b64(crc64nvme(data).to_bytes(8))
                await store.part_copy("from", origin, "parts", mode, map(len, cut(data)))
                assert (await store("DELETE", "/bucket/from")).status == 204
                keeps_parts = is_multipart and origin == mode
                await check_reads(store, "copy", mode, cut(data) if keeps_parts else [data], is_multipart=keeps_parts)
                await check_reads(store, "parts", mode, cut(data), is_multipart=True)


@pytest.mark.exhaustive
async def test_the_counter_runs_on_across_chunks_and_starts_again_with_each_page_of_parts():
    data = Random(1).randbytes(CHUNK_BYTES + 100)
    parts = [data[at : at + 1001] for at in range(0, 40_040, 1001)]
    async with running_store() as store:
        await store.put("k", data, KMS)
        await check_reads(store, "k", KMS, [data], is_multipart=False)
        await store.multipart("k", parts, CUSTOMER)
        assert (await store.get("k", CUSTOMER)).body == data[:40_040]
        assert (await store.get("k", CUSTOMER, range="bytes=2500-39000")).body == data[2500:39_001]


@pairs
@pytest.mark.exhaustive
async def test_a_copy_shares_chunks_only_under_the_same_key(origin, mode):
    async with running_store() as store:
        await store.put("from", bytes(5000), origin)
        await store.copy("from", origin, "copy", mode)
        source, copy = [(await store.found(key)).version for key in ("from", "copy")]
        assert (source.body.parts[0].chunks == copy.body.parts[0].chunks) == (origin == mode)


async def test_a_body_is_encrypted_in_place_while_memory_is_short():
    data = Random(2).randbytes(CHUNK_BYTES + PIECE_BYTES)
    async with running_store(limits=replace(LIMITS, transfer_memory_bytes_max=2 * CHUNK_BYTES)) as store:
        written = await store.put("k", data, S3)
        assert written.headers["etag"] == f'"{hashlib.md5(data).hexdigest()}"'
        assert (await store.get("k", S3)).body == data


async def test_bytes_that_a_slow_client_gives_back_are_decrypted_once():
    data, received = Random(3).randbytes(PIECE_BYTES + 5), bytearray()
    async with running_store() as store:
        await store.multipart("k", [data[:700_001], data[700_001:]], S3)
        objects, call = store.cluster.apps.operations.objects, root_call()
        unlocked = await objects.decrypt_object_key(await store.found("k"), "k", None, call)
        async with objects.open_content(unlocked.found, Span(0, len(data)), call, unlocked.key)() as download:
            async for piece in download:
                taken = min(len(piece), 150_001)
                received += piece[:taken]
                download.undo_progress(len(piece) - taken)
    assert received == data


@pytest.mark.exhaustive
async def test_a_coded_object_is_decrypted_with_a_disk_down():
    data = Random(4).randbytes(2 * PIECE_BYTES + 5)
    async with running_store() as store:
        await store.cluster.apps.meta.commit(SetScheme("bucket", ErasureCoded(2, 1)), deadline=root_call().deadline)
        await store.put("k", data, KMS)
        assert (await store.found("k")).version.body.parts[0].scheme == ErasureCoded(2, 1)
        await check_reads(store, "k", KMS, [data], is_multipart=False)
        await store.cluster.stop("chunk-1")
        await check_reads(store, "k", KMS, [data], is_multipart=False)
