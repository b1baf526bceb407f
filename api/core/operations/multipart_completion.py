"""Validates a CompleteMultipartUpload request, and computes the ETag and checksum of the resulting object. Does no I/O.

The errors and their order match S3 (API reference: CompleteMultipartUpload). The ETag is the MD5 of the parts' MD5s,
followed by `-` and the number of parts. It is computed from the request alone, so that a repeated request gets the same
response after the parts are gone.
"""

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from api.core.operations.values import RequestedPart
from api.runtime.http.digests import DIGESTS, composite_checksum, full_object_crc
from cluster.errors import Refused
from cluster.limits import UPLOAD_PARTS_MAX
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, PartHead, Upload

DEFAULT_CHECKSUM: tuple[ChecksumAlgorithm, ChecksumType] = ("CRC64NVME", "FULL_OBJECT")
"""The checksum that an object gets if its upload was created without a checksum algorithm."""

_COMPARED_ONLY: frozenset[ChecksumAlgorithm] = frozenset({"CRC32", "CRC32C", "SHA1", "SHA256"})
"""The checksum algorithms that a completion request may use although the upload was created without an algorithm. Such
a checksum is compared but not stored. S3 refuses its newer algorithms in this case."""

_MD5 = re.compile(r"[0-9a-f]{32}", re.ASCII)


@dataclass(frozen=True, slots=True)
class ExpectedObject:
    """The size and checksum that the client expects the completed object to have. A field is None if the client did not
    send it.

    A composite checksum has no `-N` suffix here.
    """

    size: int | None = None
    checksum: tuple[ChecksumAlgorithm, bytes] | None = None
    checksum_type: ChecksumType | None = None


def check_part_number(number: int) -> None:
    """Check that a part number is in the allowed range. Raises Refused (BadPartNumber) otherwise."""
    if not 1 <= number <= UPLOAD_PARTS_MAX:
        raise Refused(
            "BadPartNumber",
            f"the part number is {number}; 1 to {UPLOAD_PARTS_MAX} are allowed",
            limit={"upload_parts_max": UPLOAD_PARTS_MAX},
        )


def check_checksum_type(requested: tuple[ChecksumAlgorithm, ChecksumType] | None) -> None:
    """Check that the algorithm supports the requested checksum type for multipart uploads. Raises Refused
    (InvalidRequest) otherwise."""
    if requested is not None and requested[1] not in DIGESTS[requested[0]].types:
        raise Refused(
            "InvalidRequest",
            f"a multipart upload cannot have a {requested[1]} checksum with the algorithm {requested[0]}",
        )


def part_checksum_algorithms(upload: Upload, requested: Sequence[ChecksumAlgorithm]) -> tuple[ChecksumAlgorithm, ...]:
    """Return the checksum algorithms to store with a part, with the requested algorithm first.

    Raises Refused (InvalidRequest) if the request uses a different algorithm than the upload was created with.
    """
    needed, _ = upload.checksum or DEFAULT_CHECKSUM
    if upload.checksum is not None and requested and needed not in requested:
        raise _checksum_mismatch_error(needed, requested[0])
    return (needed, *requested) if upload.checksum is not None else (*requested, needed)


def check_part_order(requested_parts: Sequence[RequestedPart]) -> None:
    """Check that the list of parts is not empty, and that its numbers are valid and ascending.

    Raises Refused (InvalidRequest, BadPartNumber, InvalidPartOrder) otherwise.
    """
    if not requested_parts:
        raise Refused("InvalidRequest", "the request lists no parts; an object needs at least one part")
    last = 0
    for part in requested_parts:
        check_part_number(part.number)
        if part.number <= last:
            raise Refused(
                "InvalidPartOrder",
                f"part {part.number} is listed after part {last}; part numbers must be in ascending order",
            )
        last = part.number


def check_no_part_missing(heads: Sequence[PartHead], size: int | None, *, part_bytes_min: int) -> None:
    """Check that the uploaded parts are the whole object, for a request that does not list its parts.

    A missing last part leaves no gap. So without the object's `size`, the part with the highest number must be too
    small to precede another part, or smaller than the one size that all other parts have. Raises Refused (MissingPart)
    otherwise.
    """
    for number, head in enumerate(heads, 1):
        if head.number != number:
            raise Refused(
                "MissingPart",
                f"part {number} has not arrived, but part {head.number} has; upload the missing part, or list the "
                "object's parts in the field `parts`",
            )
    *others, last = (head.size for head in heads)
    if size is None and last >= part_bytes_min and not (len(set(others)) == 1 and last < others[0]):
        raise Refused(
            "MissingPart",
            f"part {len(heads)} has the size of a full part, so a later part may be missing; give the object's size "
            "in the field `size`, or list its parts in the field `parts`",
        )


def object_etag(requested_parts: Sequence[RequestedPart]) -> str:
    """Return the ETag of the object that consists of these parts. Raises Refused (InvalidPart) if the ETag of a part is
    malformed."""
    digests = hashlib.md5(usedforsecurity=False)
    for part in requested_parts:
        etag = _unquote_etag(part.etag)
        if _MD5.fullmatch(etag) is None:
            raise _invalid_part_error(part, "its ETag is not a valid part ETag")
        digests.update(bytes.fromhex(etag))
    return f"{digests.hexdigest()}-{len(requested_parts)}"


def object_checksums(
    upload: Upload,
    heads: Mapping[int, PartHead],
    requested_parts: Sequence[RequestedPart],
    expected: ExpectedObject,
    *,
    part_bytes_min: int,
    is_locked: bool = False,
) -> dict[ChecksumAlgorithm, Checksum]:
    """Compare the request with the uploaded parts in `heads`, and return the checksum of the object.

    `is_locked` means that the checksums of the parts are encrypted and the key is not available. Then only ETags are
    compared, and the object gets no checksum.

    Raises Refused (InvalidPart, EntityTooSmall, InvalidRequest, BadDigest).
    """
    if is_locked:
        requested_parts = [RequestedPart(part.number, part.etag) for part in requested_parts]
    parts = [_verify_part(heads.get(part.number), part) for part in requested_parts]
    for part in parts[:-1]:
        if part.size < part_bytes_min:
            raise Refused(
                "EntityTooSmall",
                f"part {part.number} has {part.size} bytes; all parts but the last must have {part_bytes_min} or more",
                limit={"part_bytes_min": part_bytes_min},
                detail={"part_number": str(part.number), "proposed_bytes": str(part.size), "etag": part.etag},
            )
    size = sum(part.size for part in parts)
    if expected.size not in (None, size):
        raise Refused(
            "InvalidRequest", f"the parts have {size} bytes in total, but the request specifies {expected.size}"
        )
    return {} if is_locked else _combine_checksums(upload, parts, expected)


def _verify_part(head: PartHead | None, requested_parts: RequestedPart) -> PartHead:
    if head is None:
        raise _invalid_part_error(requested_parts, "it was not uploaded")
    if head.etag != _unquote_etag(requested_parts.etag):
        raise _invalid_part_error(
            requested_parts, f"its ETag is {head.etag}, not {_unquote_etag(requested_parts.etag)[:80]}"
        )
    for algorithm, value in requested_parts.checksums.items():
        found = head.checksums.get(algorithm)
        if found is None:
            raise _invalid_part_error(requested_parts, f"it was uploaded without a {algorithm} checksum")
        if found.value != value:
            raise _invalid_part_error(requested_parts, f"its {algorithm} is {found.value.hex()}, not {value.hex()}")
    return head


def _combine_checksums(
    upload: Upload, parts: Sequence[PartHead], expected: ExpectedObject
) -> dict[ChecksumAlgorithm, Checksum]:
    algorithm, kind = upload.checksum or DEFAULT_CHECKSUM
    if expected.checksum_type not in (None, kind):
        text = f"the upload was created for a {kind} checksum, but the request specifies {expected.checksum_type}"
        raise Refused("InvalidRequest", text)
    values = [part.checksums[algorithm].value for part in parts]
    if kind == "COMPOSITE":
        found = composite_checksum(algorithm, values)
    else:
        found = full_object_crc(algorithm, zip(values, (part.size for part in parts), strict=True))
    if expected.checksum is not None:
        requested, value = expected.checksum
        if requested == algorithm:
            _verify_checksum(requested, value, (found,))
        elif upload.checksum is None and requested in _COMPARED_ONLY:
            _verify_checksum(requested, value, _combined_crcs(requested, parts))
        elif upload.checksum is None:
            raise _checksum_mismatch_error(None, requested)
        else:
            raise Refused(
                "InvalidRequest",
                f"the object's checksum algorithm is {algorithm}, but the request has a {requested} checksum",
            )
    return {algorithm: Checksum(found, kind)}


def _verify_checksum(algorithm: ChecksumAlgorithm, value: bytes, possible: Sequence[bytes]) -> None:
    if possible and value not in possible:
        raise Refused(
            "BadDigest", f"the object's {algorithm} is {possible[0].hex()}, but the request specifies {value.hex()}"
        )


def _combined_crcs(algorithm: ChecksumAlgorithm, parts: Sequence[PartHead]) -> tuple[bytes, ...]:
    """Return the full-object CRC and the composite CRC of the parts, or an empty tuple if some part lacks a CRC of this
    algorithm."""
    values = [part.checksums[algorithm].value for part in parts if algorithm in part.checksums]
    if DIGESTS[algorithm].combine is None or len(values) < len(parts):
        return ()
    sizes = (part.size for part in parts)
    return full_object_crc(algorithm, zip(values, sizes, strict=True)), composite_checksum(algorithm, values)


def _checksum_mismatch_error(needed: ChecksumAlgorithm | None, requested: ChecksumAlgorithm) -> Refused:
    """Return the error for a mismatch of checksum algorithms, with the same message as S3."""
    types = f"expected checksum Type: {(needed or 'null').lower()}, actual checksum Type: {requested.lower()}"
    return Refused("InvalidRequest", f"Checksum Type mismatch occurred, {types}")


def _unquote_etag(etag: str) -> str:
    return etag.strip().removeprefix('"').removesuffix('"')


def _invalid_part_error(part: RequestedPart, why: str) -> Refused:
    return Refused("InvalidPart", f"part {part.number} does not match the request: {why}")
