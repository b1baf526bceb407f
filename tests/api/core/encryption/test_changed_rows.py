"""Metadata that was changed is refused, and no key stream is used twice."""

from contextlib import aclosing, suppress
from unittest.mock import patch

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from api.core.data import receiver
from api.core.encryption.cipher import ObjectKey
from api.runtime.http.digests import ExpectedDigests
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.model import Parts
from tests.api.core.encryption.changed_rows import read, refuses, with_body, with_version
from tests.api.core.encryption.modes import CUSTOMER, KMS, root_call, running_store


async def test_swapped_reordered_and_shortened_chunks_are_refused():
    async with running_store() as store:
        await store.put("k", bytes(CHUNK_BYTES + 5000), CUSTOMER)
        await store.put("other", bytes(5000), CUSTOMER)
        found, other = await store.found("k"), await store.found("other")
        assert set(await read(store, found)) == {0}
        (part,), (foreign,) = found.version.body.parts, other.version.body.parts
        first, last = part.chunks
        parts = [replace(part, chunks=chunks) for chunks in ((last, first), (first, *foreign.chunks), (first,))]
        await refuses(store, [with_body(found, parts=(one,)) for one in (*parts, replace(part, seal=b""))])
        shortened = with_version(found, size=CHUNK_BYTES, body=Parts((replace(parts[2], size=CHUNK_BYTES),)))
        await refuses(store, [shortened, with_version(found, size=5000, body=other.version.body)])
        await refuses(store, [with_version(found, encryption=None)], None)


async def test_swapped_reordered_repeated_and_missing_parts_are_refused():
    async with running_store() as store:
        for key in ("k", "other"):
            await store.multipart(key, [b"a" * 100, b"b" * 100, b"c" * 100], CUSTOMER)
        found, other = await store.found("k"), await store.found("other")
        assert await read(store, found) == b"a" * 100 + b"b" * 100 + b"c" * 100
        one, two, three = found.version.body.parts
        await refuses(store, [with_body(found, parts=parts) for parts in ((two, one, three), (one, one, three))])
        await refuses(store, [with_version(with_body(found, parts=(one, two)), size=200)])
        first, second, third = found.parts
        renumbered = replace(second, head=replace(second.head, number=1))
        moved = replace(first, chunks=second.chunks)
        await refuses(
            store, [replace(found, parts=(row, second, third)) for row in (renumbered, moved, other.parts[0])]
        )


async def test_a_changed_inline_body_mode_or_context_is_refused():
    async with running_store() as store:
        await store.put("k", b"pay 100", KMS)
        found = await store.found("k")
        assert await read(store, found, None) == b"pay 100"
        data, encryption = found.version.body.data, found.version.encryption
        changes = ({"context": {}}, {"mode": "s3"}, {"list_tag": b""}, {"checksums": b""})
        changed = [with_version(found, encryption=replace(encryption, **change)) for change in changes]
        changed += [with_body(found, data=bytes([data[0] ^ 1]) + data[1:]), with_version(found, encryption=None)]
        await refuses(store, changed, None)


# ---- key streams


async def key_streams(attempts, chunk_bytes):
    """Store zeros for each (part number, sizes of packets, whether the body breaks off) under one object key. The
    ciphertext of zeros is the key stream. Returns that of every chunk, also of the attempts that failed."""
    streams, name_chunk, key = [], receiver.hash_and_fingerprint, ObjectKey()

    def named(view):
        streams.append(bytes(view))
        return name_chunk(view)

    async def body(sizes, breaks):
        for size in sizes:
            await trio.lowlevel.checkpoint()
            yield bytes(size)
            if size >= chunk_bytes:
                next(iter(writer._uploads))._finish_current_chunk_nowait()  # as under a shortage of memory
        if breaks:
            await trio.lowlevel.checkpoint()
            raise trio.BrokenResourceError

    async with running_store() as store:
        writer, bucket = (
            store.cluster.apps.writer,
            (await store.cluster.apps.operations.buckets.find("bucket", root_call())).bucket,
        )
        with patch.object(receiver, "hash_and_fingerprint", named):
            for number, sizes, breaks in attempts:
                options = {"size": None, "expected": ExpectedDigests(), "trace_id": "", "inline": False}
                with suppress(trio.BrokenResourceError):
                    async with (
                        aclosing(body(sizes, breaks)) as packets,
                        writer.store(packets, bucket=bucket, key=key, number=number, **options),
                    ):
                        pass
    return streams


ATTEMPT = st.tuples(st.integers(1, 2), st.lists(st.integers(16, 200), min_size=1, max_size=5), st.booleans())


@settings(max_examples=max(5, settings().max_examples // 10))
@given(st.lists(ATTEMPT, min_size=2, max_size=12), st.integers(16, 200))
@pytest.mark.exhaustive
def test_no_pair_of_key_and_counter_repeats_over_retried_parts(attempts, chunk_bytes):
    streams = trio.run(key_streams, [*attempts, (1, [300, 300], False), (1, [300, 300], False)], chunk_bytes)
    windows = [stream[at : at + 16] for stream in streams for at in range(len(stream) - 15)]
    assert len(set(windows)) == len(windows) > 1000
