"""Digests of contents, against published values and the plain functions."""

import hashlib
import zlib

import pytest
from blake3 import blake3
from hypothesis import given
from hypothesis import strategies as st

from api.runtime.http.digests import (
    DEFAULT_CHECKSUMS,
    DIGESTS,
    Digester,
    ExpectedDigests,
    composite_checksum,
    full_object_crc,
)
from cluster.errors import Refused
from metaraft.protocol.model import Checksum, ChecksumAlgorithm
from tests.api.refusals import raises_code

CHECKS: dict[ChecksumAlgorithm, str] = {
    "MD5": "25f9e794323b453885f5181f1b624d0b",
    "SHA1": "f7c3bc1d808e04732adf679965ccc34ca7ae3441",
    "SHA256": "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225",
    "CRC32": "cbf43926",
    "CRC32C": "e3069283",
    "CRC64NVME": "ae8b14860a799888",
    "SHA512": (
        "d9e6762dd1c8eaf6d61b3c6192fc408d4d6d5f1176d0c29169bc24e71c3f274a"
        "d27fcd5811b313d681f7e55ec02d73d499c95455b6b5bb503acf574fba8ffe85"
    ),
    "XXHASH64": "8cb841db40e6ae83",
    "XXHASH3": "72dcb18b67a17dff",
    "XXHASH128": "33119477ede5dcd5e9716427681d5860",
}
"""Of the nine bytes '123456789', as the CRC catalogue and everybody's tools have them (sha512sum, xxhsum)."""

CRCS: tuple[ChecksumAlgorithm, ...] = ("CRC32", "CRC32C", "CRC64NVME")


def digest(algorithm: ChecksumAlgorithm, content: bytes) -> bytes:
    digester = Digester((algorithm,))
    digester.update(content)
    return digester.digests().values[algorithm]


@given(st.lists(st.binary(max_size=200)), st.sets(st.sampled_from(sorted(DIGESTS))))
def test_pieces_digest_as_their_whole(pieces: list[bytes], algorithms: set[ChecksumAlgorithm]) -> None:
    digester = Digester(algorithms)
    for piece in pieces:
        digester.update(memoryview(piece))
    whole = b"".join(pieces)
    digests = digester.digests()
    assert digests.md5 == hashlib.md5(whole).digest()
    assert digests.blake3 == blake3(whole).digest()
    assert digests.values.keys() == {"MD5", "BLAKE3", *algorithms}
    assert digests.values == {algorithm: digest(algorithm, whole) for algorithm in digests.values}


@pytest.mark.parametrize(("algorithm", "value"), CHECKS.items())
def test_each_is_the_published_check_value(algorithm: ChecksumAlgorithm, value: str) -> None:
    assert digest(algorithm, b"123456789").hex() == value
    assert len(value) == 2 * DIGESTS[algorithm].size


def test_checksums_are_kept_in_the_order_asked_for_and_blake3_is_always_one() -> None:
    digester = Digester(("SHA1", "CRC32"))
    digester.update(b"content")
    kept = digester.digests().checksums(("SHA1", "CRC32"))
    assert list(kept.items()) == [
        ("SHA1", Checksum(hashlib.sha1(b"content").digest())),
        ("CRC32", Checksum(zlib.crc32(b"content").to_bytes(4, "big"))),
        ("BLAKE3", Checksum(blake3(b"content").digest())),
    ]
    assert list(Digester().digests().checksums(DEFAULT_CHECKSUMS)) == ["CRC64NVME", "SHA256", "BLAKE3"]


@pytest.mark.parametrize("algorithm", DIGESTS)
def test_an_expected_digest_must_be_the_contents(algorithm: ChecksumAlgorithm) -> None:
    right = ExpectedDigests({algorithm: digest(algorithm, b"content")}, algorithms=())
    wrong = ExpectedDigests({algorithm: bytes(DIGESTS[algorithm].size)}, algorithms=())
    digester = Digester(right.required_algorithms())
    digester.update(b"content")
    digests = digester.digests()
    digests.check(ExpectedDigests())
    digests.check(right)
    with raises_code(Refused, "BadDigest", match=algorithm):
        digests.check(wrong)


def test_a_wrong_sha256_has_the_code_that_was_asked_for() -> None:
    digests = Digester().digests()
    with raises_code(Refused, "XAmzContentSHA256Mismatch"):
        digests.check(ExpectedDigests({"SHA256": bytes(32)}, sha256_code="XAmzContentSHA256Mismatch"))


@pytest.mark.parametrize("algorithm", CRCS)
@given(parts=st.lists(st.binary(max_size=300), max_size=8))
def test_the_crcs_of_parts_make_the_crc_of_the_whole(algorithm: ChecksumAlgorithm, parts: list[bytes]) -> None:
    assert full_object_crc(algorithm, [(digest(algorithm, part), len(part)) for part in parts]) == digest(
        algorithm, b"".join(parts)
    )


@pytest.mark.parametrize("algorithm", [name for name, known in DIGESTS.items() if "COMPOSITE" in known.types])
def test_a_composite_checksum_is_the_checksum_of_the_parts_checksums(algorithm: ChecksumAlgorithm) -> None:
    values = [digest(algorithm, part) for part in (b"one", b"", b"three")]
    assert composite_checksum(algorithm, values) == digest(algorithm, b"".join(values))


def test_an_object_made_of_parts_has_the_types_that_s3_documents() -> None:
    both, composite_only = ("COMPOSITE", "FULL_OBJECT"), ("COMPOSITE",)
    assert {name: known.types for name, known in DIGESTS.items() if known.types} == {
        "CRC32": both,
        "CRC32C": both,
        "CRC64NVME": ("FULL_OBJECT",),
        "MD5": composite_only,
        "SHA1": composite_only,
        "SHA256": composite_only,
        "SHA512": composite_only,
        "XXHASH64": composite_only,
        "XXHASH3": composite_only,
        "XXHASH128": composite_only,
    }
    assert [name for name, known in DIGESTS.items() if known.combine] == list(CRCS)
