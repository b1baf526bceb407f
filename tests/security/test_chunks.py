"""An object in signed chunks is stored only if each of them arrives as it was signed (S10)."""

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3.local_dialect import crc32
from tests.api.protocols.s3.signed_client import ANN_DATA, SPOILED, Change, two_users

DATA = bytes(range(256)) * 300
CHUNKS = (DATA[:65536], DATA[65536:])


async def test_s10_a_body_with_changed_chunks_stores_nothing() -> None:
    """Neither a new object, nor another one in place of an old one, nor a part."""
    async with two_users() as on:
        upload = await on.begin(on.ann, "/anns/upload")
        part = f"/anns/upload?partNumber=1&uploadId={upload}"
        for damage, change in SPOILED.items():
            for target in ("/anns/new", "/anns/k", part):
                answer = await on.ann.chunks(target, CHUNKS, size=len(DATA), change=change)
                assert 400 <= answer.status < 500, (damage, target)
            assert (await on.ann("GET", "/anns/new")).status == 404, damage
            assert (await on.ann("GET", "/anns/k")).body == ANN_DATA, damage
        parts = xml.parse((await on.ann("GET", f"/anns/upload?uploadId={upload}")).body, "ListPartsResult")
        assert not parts.all("Part")
        for target in ("/anns/new", part):
            assert (await on.ann.chunks(target, CHUNKS, size=len(DATA))).status == 200
        assert (await on.ann("GET", "/anns/new")).body == DATA


async def test_s10_a_body_of_another_decoded_length_stores_nothing() -> None:
    async with two_users() as on:
        for size in (0, 1, 65536, len(DATA) - 1, len(DATA) + 1, 10**14):
            assert 400 <= (await on.ann.chunks("/anns/new", CHUNKS, size=size)).status < 500, size
        assert (await on.ann("GET", "/anns/new")).status == 404


async def test_s10_a_changed_or_unsigned_trailer_stores_nothing() -> None:
    async with two_users() as on:
        name, value = "x-amz-checksum-crc32", crc32(ANN_DATA)

        def without_signature(framed: list[bytes]) -> list[bytes]:
            return [each.partition(b"x-amz-trailer-signature")[0] or each for each in framed]

        def other(framed: list[bytes]) -> list[bytes]:
            return [each.replace(value.encode(), crc32(b"other").encode()) for each in framed]

        async def status(checksum: str, change: Change | None = None) -> int:
            sent = on.ann.chunks("/anns/new", (ANN_DATA,), size=len(ANN_DATA), change=change, trailer=(name, checksum))
            return (await sent).status

        for change in (without_signature, other):
            assert await status(value, change) in (400, 403)
        assert await status(crc32(b"other")) == 400
        assert (await on.ann("GET", "/anns/new")).status == 404
        assert await status(value) == 200
