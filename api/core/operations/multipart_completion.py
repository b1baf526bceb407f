"""Checks of a request that completes an upload, and the ETag and checksum of the resulting object. Pure.

The errors and their order are those of S3 (API reference: CompleteMultipartUpload). The ETag is the MD5 of the parts'
MD5s, then `-` and the number of parts. It is computed from the request alone, so that a repeated request gets the same
response after the parts are gone.
"""

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from api.core.operations.values import NamedPart
from api.runtime.http.digests import DIGESTS, composite, whole_crc
from cluster.errors import Refused
from cluster.limits import UPLOAD_PARTS_MAX
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, PartHead, Upload

DEFAULT_CHECKSUM: tuple[ChecksumAlgorithm, ChecksumType] = ("CRC64NVME", "FULL_OBJECT")
"""The checksum of an object whose upload was created without one."""

_COMPARED_ONLY: frozenset[ChecksumAlgorithm] = frozenset({"CRC32", "CRC32C", "SHA1", "SHA256"})
"""Checksums that a request may have although the upload was created without one; they are compared but not stored. S3
refuses the algorithms that it introduced later."""

_MD5 = re.compile(r"[0-9a-f]{32}", re.ASCII)


@dataclass(frozen=True, slots=True)
class WholeExpected:
    """Size and checksum of the whole object according to the client, or None.

    A composite checksum has no `-N` suffix here.
    """

    size: int | None = None
    checksum: tuple[ChecksumAlgorithm, bytes] | None = None
    checksum_type: ChecksumType | None = None


def check_number(number: int) -> None:
    """Raises Refused (BadPartNumber) for a number that no part can have."""
    if not 1 <= number <= UPLOAD_PARTS_MAX:
        raise Refused(
            "BadPartNumber",
            f"the part number is {number}; 1 to {UPLOAD_PARTS_MAX} are allowed",
            limit={"upload_parts_max": UPLOAD_PARTS_MAX},
        )


def check_checksum(requested: tuple[ChecksumAlgorithm, ChecksumType] | None) -> None:
    """Raises Refused (InvalidRequest) for a type of checksum that the object of an upload cannot have."""
    if requested is not None and requested[1] not in DIGESTS[requested[0]].types:
        raise Refused("InvalidRequest", f"an upload's object has no {requested[1]} checksum by {requested[0]}")


def part_algorithms(upload: Upload, requested: Sequence[ChecksumAlgorithm]) -> tuple[ChecksumAlgorithm, ...]:
    """The checksums to store with a part, the requested one first. Raises Refused (InvalidRequest) if the request has
    another algorithm than the upload was created with."""
    needed, _ = upload.checksum or DEFAULT_CHECKSUM
    if upload.checksum is not None and requested and needed not in requested:
        raise _other_type(needed, requested[0])
    return (needed, *requested) if upload.checksum is not None else (*requested, needed)


def check_order(named: Sequence[NamedPart]) -> None:
    """Raises Refused: InvalidRequest for no parts, BadPartNumber, InvalidPartOrder."""
    if not named:
        raise Refused("InvalidRequest", "the request names no part; an object has at least one")
    last = 0
    for part in named:
        check_number(part.number)
        if part.number <= last:
            raise Refused("InvalidPartOrder", f"part {part.number} follows part {last}; numbers must ascend")
        last = part.number


def object_etag(named: Sequence[NamedPart]) -> str:
    """The ETag of the object that consists of these parts. Raises Refused (InvalidPart) for an ETag that no part can
    have."""
    digests = hashlib.md5(usedforsecurity=False)
    for part in named:
        etag = _plain(part.etag)
        if _MD5.fullmatch(etag) is None:
            raise _invalid_part(part, "its ETag is not that of a part")
        digests.update(bytes.fromhex(etag))
    return f"{digests.hexdigest()}-{len(named)}"


def object_checksums(
    upload: Upload,
    heads: Mapping[int, PartHead],
    named: Sequence[NamedPart],
    expected: WholeExpected,
    *,
    part_bytes_min: int,
    is_locked: bool = False,
) -> dict[ChecksumAlgorithm, Checksum]:
    """Compare the request with the uploaded parts, `heads`, and return the checksum of the object. `is_locked`: the
    checksums of the parts are sealed, so only ETags are compared, and the object gets no checksum.

    Raises Refused: InvalidPart, EntityTooSmall, InvalidRequest, BadDigest.
    """
    if is_locked:
        named = [NamedPart(part.number, part.etag) for part in named]
    parts = [_checked(heads.get(part.number), part) for part in named]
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
        raise Refused("InvalidRequest", f"the parts have {size} bytes, the request says {expected.size}")
    return {} if is_locked else _checksums(upload, parts, expected)


def _checked(head: PartHead | None, named: NamedPart) -> PartHead:
    if head is None:
        raise _invalid_part(named, "it was not uploaded")
    if head.etag != _plain(named.etag):
        raise _invalid_part(named, f"its ETag is {head.etag}, not {_plain(named.etag)[:80]}")
    for algorithm, value in named.checksums.items():
        found = head.checksums.get(algorithm)
        if found is None:
            raise _invalid_part(named, f"it was uploaded without a {algorithm}")
        if found.value != value:
            raise _invalid_part(named, f"its {algorithm} is {found.value.hex()}, not {value.hex()}")
    return head


def _checksums(upload: Upload, parts: Sequence[PartHead], expected: WholeExpected) -> dict[ChecksumAlgorithm, Checksum]:
    algorithm, kind = upload.checksum or DEFAULT_CHECKSUM
    if expected.checksum_type not in (None, kind):
        text = f"the upload was created for a {kind} checksum, the request says {expected.checksum_type}"
        raise Refused("InvalidRequest", text)
    values = [part.checksums[algorithm].value for part in parts]
    if kind == "COMPOSITE":
        found = composite(algorithm, values)
    else:
        found = whole_crc(algorithm, zip(values, (part.size for part in parts), strict=True))
    if expected.checksum is not None:
        requested, value = expected.checksum
        if requested == algorithm:
            _compare(requested, value, (found,))
        elif upload.checksum is None and requested in _COMPARED_ONLY:
            _compare(requested, value, _crcs(requested, parts))
        elif upload.checksum is None:
            raise _other_type(None, requested)
        else:
            raise Refused("InvalidRequest", f"the object's checksum is a {algorithm}, the request has a {requested}")
    return {algorithm: Checksum(found, kind)}


def _compare(algorithm: ChecksumAlgorithm, value: bytes, possible: Sequence[bytes]) -> None:
    if possible and value not in possible:
        raise Refused("BadDigest", f"the object's {algorithm} is {possible[0].hex()}, the request says {value.hex()}")


def _crcs(algorithm: ChecksumAlgorithm, parts: Sequence[PartHead]) -> tuple[bytes, ...]:
    """The full-object CRC and the composite CRC. Returns neither unless every part has a CRC of this algorithm."""
    values = [part.checksums[algorithm].value for part in parts if algorithm in part.checksums]
    if DIGESTS[algorithm].combine is None or len(values) < len(parts):
        return ()
    sizes = (part.size for part in parts)
    return whole_crc(algorithm, zip(values, sizes, strict=True)), composite(algorithm, values)


def _other_type(needed: ChecksumAlgorithm | None, requested: ChecksumAlgorithm) -> Refused:
    """The message is that of S3."""
    types = f"expected checksum Type: {(needed or 'null').lower()}, actual checksum Type: {requested.lower()}"
    return Refused("InvalidRequest", f"Checksum Type mismatch occurred, {types}")


def _plain(etag: str) -> str:
    return etag.strip().removeprefix('"').removesuffix('"')


def _invalid_part(part: NamedPart, why: str) -> Refused:
    return Refused("InvalidPart", f"part {part.number} does not match the request: {why}")
