"""Parses and writes S3 checksums: `x-amz-checksum-*` in headers and trailers, and checksum elements in XML. Does no
I/O.

A request specifies at most one algorithm, either with a header that has the value, or with `x-amz-trailer` and a value
after the body. `x-amz-sdk-checksum-algorithm` only repeats the algorithm's name. Responses return the first checksum of
an object. A COMPOSITE checksum ends in the number of parts. Source: S3, 'Checking object integrity'. The error messages
are copied from S3.
"""

import base64
import binascii
from collections.abc import Mapping
from functools import partial

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.request import Payload
from api.runtime.http.digests import DIGESTS, ExpectedDigests
from cluster.errors import Refused
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType

ALGORITHMS: tuple[ChecksumAlgorithm, ...] = tuple(sorted(name for name, known in DIGESTS.items() if known.types))
"""The checksum algorithms of the S3 API, in the order in which S3 lists them."""

HEADERS: dict[ChecksumAlgorithm, str] = {algorithm: f"x-amz-checksum-{algorithm.lower()}" for algorithm in ALGORITHMS}
ELEMENTS: dict[ChecksumAlgorithm, str] = {algorithm: f"Checksum{algorithm}" for algorithm in ALGORITHMS}

DEFAULT: tuple[ChecksumAlgorithm, ...] = ("CRC64NVME",)
"""The checksum algorithm for a new object if the client requests none."""

_BY_HEADER = {header: algorithm for algorithm, header in HEADERS.items()}
_PREFIX = "x-amz-checksum-"
_OPTION_HEADERS = frozenset({"x-amz-checksum-algorithm", "x-amz-checksum-mode", "x-amz-checksum-type"})
_SDK = "x-amz-sdk-checksum-algorithm"


def expected_digests(
    headers: Mapping[str, str], payload: Payload | None, default: tuple[ChecksumAlgorithm, ...]
) -> ExpectedDigests:
    """Return the digests that the body must match, and the checksum algorithm to store (`default` if the request
    specifies none).

    `payload` is None for a form, whose body has neither a signed hash nor a trailer. Raises Refused (InvalidDigest,
    InvalidRequest, BadDigest) if the headers are invalid or contradict each other.
    """
    stated = parse_checksum_header(headers)
    trailing = None if payload is None else _trailer_checksum_algorithm(payload)
    if stated is not None and trailing is not None:
        raise multiple_checksums_error()
    algorithm = trailing if stated is None else stated[0]
    _check_sdk_algorithm_header(headers, algorithm)
    signed = None if payload is None else payload.sha256
    digests: dict[ChecksumAlgorithm, bytes | None] = {"MD5": content_md5(headers), "SHA256": signed}
    values = {name: value for name, value in digests.items() if value is not None}
    if stated is not None and values.setdefault(*stated) != stated[1]:
        raise Refused("BadDigest", f"The {stated[0]} you specified did not match the calculated checksum.")
    return ExpectedDigests(
        values,
        algorithms=default if algorithm is None else (algorithm,),
        late=None if payload is None or trailing is None else partial(_read_trailer_checksum, payload, trailing),
        sha256_code="BadDigest" if signed is None else "XAmzContentSHA256Mismatch",
    )


def has_body_checksum(headers: Mapping[str, str], payload: Payload) -> bool:
    """Return whether the request has a Content-MD5 or a checksum header or trailer. The hash in the signature does not
    count."""
    stated = any(name in headers for name in ("content-md5", *_BY_HEADER))
    return stated or _trailer_checksum_algorithm(payload) is not None


def content_md5(headers: Mapping[str, str]) -> bytes | None:
    """Parse the Content-MD5 header, or return None if it is absent. Raises Refused (InvalidDigest) if it is invalid."""
    text = headers.get("content-md5")
    if text is None:
        return None
    value = _decode_base64(text, 16)
    if value is None:
        raise Refused("InvalidDigest", "The Content-MD5 you specified was invalid.", detail={"Content-MD5": text[:80]})
    return value


def is_checksum_header(name: str) -> bool:
    """Return whether the header with this lower-case name carries a checksum value, as opposed to an option such as
    x-amz-checksum-mode."""
    return name.startswith(_PREFIX) and name not in _OPTION_HEADERS


def parse_checksum_header(headers: Mapping[str, str]) -> tuple[ChecksumAlgorithm, bytes] | None:
    """Return the algorithm and value of the request's checksum header, or None.

    Raises Refused (InvalidRequest) if the header is invalid or there is more than one.
    """
    found: tuple[ChecksumAlgorithm, bytes] | None = None
    if _PREFIX not in " ".join(headers):
        return None
    for name, text in headers.items():
        if not is_checksum_header(name):
            continue
        algorithm = _BY_HEADER.get(name)
        if algorithm is None:
            raise Refused("InvalidRequest", "The algorithm type you specified in x-amz-checksum- header is invalid.")
        if found is not None:
            raise multiple_checksums_error()
        found = algorithm, decode_checksum(algorithm, text)
    return found


def decode_checksum(algorithm: ChecksumAlgorithm, text: str, where: str = "header") -> bytes:
    """Decode a base64 checksum. Raises Refused (InvalidRequest) if it is not valid for the algorithm."""
    value = _decode_base64(text, DIGESTS[algorithm].size)
    if value is None:
        raise Refused("InvalidRequest", f"Value for {HEADERS[algorithm]} {where} is invalid.")
    return value


def parse_completion_checksum(
    headers: Mapping[str, str], parts: int
) -> tuple[tuple[ChecksumAlgorithm, bytes] | None, ChecksumType | None]:
    """Return the checksum and the checksum type in the headers of a CompleteMultipartUpload with `parts` parts. Each is
    None if absent.

    A value that ends in `-N` is COMPOSITE, and N must be the number of parts. Raises Refused (InvalidRequest) for
    invalid headers.
    """
    kind = _parse_checksum_type(headers.get("x-amz-checksum-type"))
    found: tuple[ChecksumAlgorithm, bytes] | None = None
    for algorithm, name in HEADERS.items():
        if name not in headers:
            continue
        if found is not None:
            raise multiple_checksums_error()
        value, dash, count = headers[name].partition("-")
        if dash and (count != str(parts) or kind == "FULL_OBJECT"):
            raise Refused("InvalidRequest", f"Value for {name} header is invalid.")
        kind = "COMPOSITE" if dash else kind
        found = algorithm, decode_checksum(algorithm, value)
    return found, kind


def _parse_checksum_type(text: str | None) -> ChecksumType | None:
    match text and text.upper():
        case None:
            return None
        case "COMPOSITE":
            return "COMPOSITE"
        case "FULL_OBJECT":
            return "FULL_OBJECT"
    raise Refused("InvalidRequest", "Value for x-amz-checksum-type header is invalid.")


def parse_checksum_algorithm(text: str) -> ChecksumAlgorithm:
    """Parse the name of a checksum algorithm, ignoring case. Raises Refused (InvalidRequest) if it is not supported."""
    for algorithm in ALGORITHMS:
        if text.upper() == algorithm:
            return algorithm
    known = ", ".join(ALGORITHMS)
    raise Refused(
        "InvalidRequest",
        f"Checksum algorithm provided is unsupported. Please try again with any of the valid types: [{known}]",
    )


# ---- responses


def primary_checksum(checksums: Mapping[ChecksumAlgorithm, Checksum]) -> tuple[ChecksumAlgorithm, Checksum] | None:
    """Return the checksum that the S3 API reports for an object or part: the first that has an S3 algorithm and is not
    encrypted. Return None if there is none."""
    for name, checksum in checksums.items():
        if name in HEADERS and checksum.value:
            return name, checksum
    return None


def encode_checksum(checksum: Checksum, parts: int | None = None) -> str:
    """Format a checksum as base64. A COMPOSITE checksum gets the suffix `-N` with the number of parts."""
    text = base64.b64encode(checksum.value).decode()
    return f"{text}-{parts}" if checksum.type == "COMPOSITE" and parts is not None else text


def checksum_headers(
    checksums: Mapping[ChecksumAlgorithm, Checksum], parts: int | None = None, *, with_type: bool = True
) -> list[tuple[str, str]]:
    """Return the response headers for the checksum of an object, or of a part (`with_type=False`)."""
    found = primary_checksum(checksums)
    if found is None:
        return []
    algorithm, checksum = found
    headers = [(HEADERS[algorithm], encode_checksum(checksum, parts))]
    return [*headers, ("x-amz-checksum-type", checksum.type)] if with_type else headers


def checksum_elements(
    checksums: Mapping[ChecksumAlgorithm, Checksum], parts: int | None = None, *, with_type: bool = True
) -> str:
    """Return the XML elements for the checksum of an object, or of a part (`with_type=False`)."""
    found = primary_checksum(checksums)
    if found is None:
        return ""
    algorithm, checksum = found
    element = xml.element(ELEMENTS[algorithm], encode_checksum(checksum, parts))
    return element + xml.element("ChecksumType", checksum.type) if with_type else element


# ---- helpers


def _decode_base64(text: str, size: int) -> bytes | None:
    try:
        value = base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        return None
    return value if len(value) == size else None


def _trailer_checksum_algorithm(payload: Payload) -> ChecksumAlgorithm | None:
    found = [_BY_HEADER[name] for name in payload.announced if name in _BY_HEADER]
    if len(found) > 1:
        raise multiple_checksums_error()
    return found[0] if found else None


def _read_trailer_checksum(payload: Payload, algorithm: ChecksumAlgorithm) -> ExpectedDigests:
    """Return the expected checksum from the body's trailer. Call this only after the entire body has been read."""
    text = payload.trailers().get(HEADERS[algorithm])
    if text is None:
        raise Refused(
            "MalformedTrailerError", f"x-amz-trailer announced {HEADERS[algorithm]}, but the body has no such trailer"
        )
    return ExpectedDigests({algorithm: decode_checksum(algorithm, text, "trailing header")}, (algorithm,))


def _check_sdk_algorithm_header(headers: Mapping[str, str], algorithm: ChecksumAlgorithm | None) -> None:
    named = headers.get(_SDK)
    if named is None:
        return
    if algorithm is None:
        raise Refused(
            "InvalidRequest",
            f"{_SDK} specified, but no corresponding x-amz-checksum-* or x-amz-trailer headers were found.",
        )
    if named.upper() != algorithm:
        raise Refused("InvalidRequest", f"Value for {_SDK} header is invalid.")


def multiple_checksums_error() -> Refused:
    """Return the error for a request with more than one checksum."""
    return Refused(
        "InvalidRequest", "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed."
    )
