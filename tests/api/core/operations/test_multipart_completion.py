"""Completing multipart uploads: checks of the parts, and the resulting object."""

import hashlib
from copy import replace

import pytest
import trio

from api.core.operations.values import RequestedPart, WriteResult
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.digests import DIGESTS, Digester
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, Upload
from metaraft.protocol.queries.uploads import ListParts
from tests.api.local_operations import PART_BYTES_MIN, PLAIN, LocalOperations, digest, etag_of
from tests.api.refusals import refusal
from tests.seeded import random_bytes

DATAS = (b"1" * 2000, b"2" * 2000, b"3")


async def three_parts(
    o: LocalOperations, checksum: tuple[ChecksumAlgorithm, ChecksumType] | None = None
) -> tuple[Upload, list[RequestedPart]]:
    """An upload with the parts DATAS, not completed."""
    upload = await o.do.uploads.create("bucket", "a", PLAIN, checksum, o.call())
    return upload, [await o.part(upload, number, data) for number, data in enumerate(DATAS, 1)]


def with_checksums(part: RequestedPart, **values: bytes) -> RequestedPart:
    return RequestedPart(part.number, part.etag, values)  # type: ignore[arg-type]


async def test_parts_that_do_not_match_the_request_are_refused_and_the_upload_is_unchanged(o: LocalOperations) -> None:
    upload, (one, two, three) = await three_parts(o)
    etag = two.etag
    small = await o.part(upload, 4, b"s" * (PART_BYTES_MIN - 1))
    for code, parts in {
        "InvalidRequest": [],
        "InvalidPartOrder": [two, one],
        "InvalidPart": [one, RequestedPart(2, one.etag)],
        "BadPartNumber": [RequestedPart(0, etag)],
    }.items():
        await refusal(code, o.complete(upload, *parts))
    await refusal("InvalidPartOrder", o.complete(upload, one, one))
    await refusal("BadPartNumber", o.complete(upload, one, RequestedPart(10_001, etag)))
    for wrong in ("", "no etag", '"' + "0" * 31 + '"', "0" * 32 + "-1", hashlib.md5(b"").hexdigest()):
        await refusal("InvalidPart", o.complete(upload, one, RequestedPart(2, wrong)))
    await refusal("InvalidPart", o.complete(upload, one, RequestedPart(9, etag)))
    error = await refusal(
        "EntityTooSmall", o.complete(upload, small, RequestedPart(5, (await o.part(upload, 5, b"")).etag))
    )
    assert error.limit == {"part_bytes_min": PART_BYTES_MIN}
    assert error.detail == {
        "part_number": "4",
        "proposed_bytes": str(PART_BYTES_MIN - 1),
        "etag": small.etag.strip('"'),
    }
    await refusal("InvalidPart", o.complete(upload, one, with_checksums(two, CRC64NVME=bytes(8))))
    await refusal("InvalidPart", o.complete(upload, one, with_checksums(two, SHA1=bytes(20))))
    right = with_checksums(one, CRC64NVME=digest("CRC64NVME", DATAS[0]))
    written = await o.complete(upload, right, two, RequestedPart(3, three.etag.strip('"')))
    assert written.etag == etag_of(*DATAS)
    assert await o.get("a") == b"".join(DATAS)


@pytest.mark.sample(every=3)
@pytest.mark.parametrize(
    ("algorithm", "kind"),
    [(algorithm, kind) for algorithm, known in DIGESTS.items() for kind in known.types],
)
async def test_the_object_has_the_checksum_that_its_upload_was_created_with(
    o: LocalOperations, algorithm: ChecksumAlgorithm, kind: ChecksumType
) -> None:
    upload, parts = await three_parts(o, (algorithm, kind))
    value = (
        digest(algorithm, b"".join(DATAS))
        if kind == "FULL_OBJECT"
        else digest(algorithm, b"".join(digest(algorithm, data) for data in DATAS))
    )

    async def complete(
        checksum: tuple[ChecksumAlgorithm, bytes] | None, kind: ChecksumType | None, size: int | None = None
    ) -> WriteResult:
        return await o.do.uploads.complete(
            "bucket",
            "a",
            upload.upload_id,
            [
                RequestedPart(part.number, part.etag, {algorithm: digest(algorithm, data)})
                for part, data in zip(parts, DATAS, strict=True)
            ],
            size=size,
            checksum=checksum,
            checksum_type=kind,
            condition=NO_CONDITION,
            call=o.call(),
        )

    other: ChecksumType = "COMPOSITE" if kind == "FULL_OBJECT" else "FULL_OBJECT"
    await refusal("BadDigest", complete((algorithm, bytes(len(value))), kind))
    await refusal("InvalidRequest", complete((algorithm, value), other))
    await refusal("InvalidRequest", complete(("BLAKE3", value), kind))
    await refusal("InvalidRequest", complete((algorithm, value), kind, 4002))
    written = await complete((algorithm, value), kind, 4001)
    assert written.checksums == {algorithm: Checksum(value, kind)}
    assert (await o.find("a")).version.checksums == written.checksums


async def test_parts_that_change_during_the_completion_are_read_again(o: LocalOperations) -> None:
    upload, parts = await three_parts(o)
    changes = 0

    async def change(command: Command | Query) -> None:
        nonlocal changes
        if isinstance(command, CompleteUpload) and changes < 3:
            changes += 1
            await o.part(upload, 3 + changes, b"another")

    o.meta.before = change
    await o.complete(upload, *parts)
    assert changes == 3
    assert await o.get("a") == b"".join(DATAS)


async def test_a_part_replaced_during_the_completion_is_not_used(o: LocalOperations) -> None:
    upload, parts = await three_parts(o)

    async def change(command: Command | Query) -> None:
        if isinstance(command, CompleteUpload):
            o.meta.before = None
            await o.part(upload, 1, b"another" * 1000)

    o.meta.before = change
    await refusal("InvalidPart", o.complete(upload, *parts))


async def test_if_parts_change_during_each_attempt_the_request_fails_at_the_deadline(o: LocalOperations) -> None:
    upload, parts = await three_parts(o)
    call = replace(o.call(), deadline=trio.current_time())

    async def change(command: Command | Query) -> None:
        if isinstance(command, CompleteUpload):
            await o.part(upload, 4, b"another")

    o.meta.before = change
    await refusal(
        "UploadChanged",
        o.do.uploads.complete("bucket", "a", upload.upload_id, parts, condition=NO_CONDITION, call=call),
    )


async def parts_by_reference(
    o: LocalOperations, upload: Upload, count: int, data: bytes = random_bytes(7100)
) -> list[RequestedPart]:
    """`count` parts of 1,000 bytes that reference one source object, each a byte later, so no body is sent."""
    revision = (await o.put("source", data)).revision
    named = []
    for number in range(1, count + 1):
        digester = Digester(("CRC64NVME",))
        digester.update(data[number : number + 1000])
        digests = digester.digests()
        command = CopyPart(
            bucket="bucket",
            key=upload.key,
            upload_id=upload.upload_id,
            number=number,
            etag=digests.md5.hex(),
            md5=digests.md5,
            checksums=digests.checksums(("CRC64NVME",)),
            source_bucket="bucket",
            source_key="source",
            source_revision=revision,
            start=number,
            stop=number + 1000,
        )
        await o.meta.commit(command, deadline=0)
        named.append(RequestedPart(number, command.etag))
    return named


@pytest.mark.exhaustive
async def test_an_upload_with_several_pages_of_parts_is_completed(o: LocalOperations) -> None:
    upload = await o.begin("a")
    data = random_bytes(7100)
    named = await parts_by_reference(o, upload, 2100, data)
    await refusal("InvalidPart", o.complete(upload, *named[:-1], RequestedPart(2100, named[0].etag)))
    o.meta.queries.clear()
    written = await o.complete(upload, *named)
    assert [query.after for query in o.meta.queries if isinstance(query, ListParts)] == [0, 1000, 2000]
    whole = b"".join(data[number : number + 1000] for number in range(1, 2101))
    assert (written.size, written.etag[32:]) == (2_100_000, "-2100")
    assert written.checksums["CRC64NVME"].value == digest("CRC64NVME", whole)
    assert await o.content(await o.find("a"), 0, 50_000) == whole[:50_000]


@pytest.mark.exhaustive
async def test_only_pages_with_named_parts_are_read(o: LocalOperations) -> None:
    upload = await o.begin("a")
    named = await parts_by_reference(o, upload, 1500)
    o.meta.queries.clear()
    await o.complete(upload, *named[:1000])
    assert len([query for query in o.meta.queries if isinstance(query, ListParts)]) == 1


@pytest.mark.exhaustive
async def test_pages_of_parts_from_different_generations_are_read_again(o: LocalOperations) -> None:
    upload = await o.begin("a")
    named = await parts_by_reference(o, upload, 1200)

    async def change(call: Command | Query) -> None:
        if isinstance(call, ListParts) and call.after == 1000:
            o.meta.before = None
            await o.part(upload, 1, b"another" * 1000)

    o.meta.before = change
    await refusal("InvalidPart", o.complete(upload, *named))
    assert [query.after for query in o.meta.queries if isinstance(query, ListParts)] == [0, 1000, 0, 1000]
