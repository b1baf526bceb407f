"""Parses the digests that a REST request states for its body.

The headers are Content-MD5 (RFC 1864), Digest (RFC 3230), Repr-Digest and Content-Digest (RFC 9530), X-Crc64nvme, and
S3's `x-amz-checksum-*` and `x-amz-content-sha256`.
Of a header that lists several digests, one is verified.
"""

import base64
import re
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import suppress
from copy import replace

from api.runtime.http.digests import DIGESTS, Digester, ExpectedDigests
from api.runtime.http.messages import Request
from cluster.errors import Refused
from metaraft.protocol.model import ChecksumAlgorithm

_LISTED_ALGORITHMS: dict[str, ChecksumAlgorithm] = {
    "sha-256": "SHA256",
    "sha256": "SHA256",
    "sha-512": "SHA512",
    "sha": "SHA1",
    "md5": "MD5",
}
"""The algorithms in the headers that list digests, in the order of preference."""

_ALGORITHM_BY_HEADER: dict[str, ChecksumAlgorithm] = {
    "content-md5": "MD5",
    **{f"x-amz-checksum-{algorithm.lower()}": algorithm for algorithm in DIGESTS},
}

_ALGORITHM_BY_HEX_HEADER: dict[str, ChecksumAlgorithm] = {"x-amz-content-sha256": "SHA256", "x-crc64nvme": "CRC64NVME"}


def with_verified_body(request: Request) -> Request:
    """Return the request with a body that raises Refused (BadDigest) at its end, unless it matches the digests in the
    headers. Use it only for small bodies, because it hashes on the event loop."""
    expected = expected_digests(request.headers)

    async def verified_pieces() -> AsyncIterator[bytes]:
        digester = Digester(expected.values)
        async for piece in request.body:
            digester.update(piece)
            yield piece
        digester.digests().check(expected)

    return replace(request, body=verified_pieces()) if expected.values else request


def expected_digests(headers: Mapping[str, str]) -> ExpectedDigests:
    """Return the digests that the headers state for the body. Raises Refused (InvalidDigest) if they are malformed,
    contradict each other, or cannot be verified."""
    digests: dict[ChecksumAlgorithm, bytes] = {}
    for name, algorithm, digest in _stated_digests(headers):
        if digests.setdefault(algorithm, digest) != digest:
            raise _invalid_digest(f"the {algorithm} in the header {name} differs from that in another digest header")
    for name in ("x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm"):
        if name in headers and headers[name].upper() not in digests:
            raise _invalid_digest(f"{name} is {headers[name][:40]!r}, but no header has a checksum of that algorithm")
    return ExpectedDigests(digests)


def _stated_digests(headers: Mapping[str, str]) -> Iterator[tuple[str, ChecksumAlgorithm, bytes]]:
    for name, value in headers.items():
        if name in _ALGORITHM_BY_HEADER:
            yield _decode_digest(name, _ALGORITHM_BY_HEADER[name], value)
        elif name in ("digest", "repr-digest", "content-digest"):
            yield _parse_digest_list(name, value)
        elif (algorithm := _ALGORITHM_BY_HEX_HEADER.get(name)) and value != "UNSIGNED-PAYLOAD":
            if not re.fullmatch("[0-9a-fA-F]{2}" * DIGESTS[algorithm].size, value):
                raise _invalid_digest(f"{name} {value[:80]!r} is not a {algorithm} in hexadecimal")
            yield name, algorithm, bytes.fromhex(value)
        elif name.startswith("x-amz-checksum-") and name != "x-amz-checksum-algorithm":
            raise _invalid_digest(f"{name[:80]} is not a supported checksum; the algorithms are {', '.join(DIGESTS)}")


def _parse_digest_list(name: str, value: str) -> tuple[str, ChecksumAlgorithm, bytes]:
    listed = {label.strip().lower(): text for label, _, text in (item.partition("=") for item in value.split(","))}
    label = next((label for label in _LISTED_ALGORITHMS if label in listed), None)
    if label is None:
        raise _invalid_digest(f"{name} {value[:120]!r} has no supported algorithm; use sha-256 or sha-512")
    text = listed[label]
    if name != "digest":
        if (match := re.fullmatch(r"\s*:(.*?):\s*(;.*)?", text)) is None:
            raise _invalid_digest(f"{name} {value[:120]!r} is not of the form {label}=:BASE64:")
        text = match[1]
    return _decode_digest(name, _LISTED_ALGORITHMS[label], text)


def _decode_digest(name: str, algorithm: ChecksumAlgorithm, text: str) -> tuple[str, ChecksumAlgorithm, bytes]:
    size = DIGESTS[algorithm].size
    with suppress(ValueError):
        if len(digest := base64.b64decode(text.strip(), validate=True)) == size:
            return name, algorithm, digest
    raise _invalid_digest(f"{name} {text[:80]!r} is not the base64 of {size} bytes")


def _invalid_digest(message: str) -> Refused:
    return Refused("InvalidDigest", message)
