"""Computes the headers and parts to send for a version, so that its replica is identical. Does no I/O."""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, field

from api.client.s3 import encode_header_for_forwarding
from api.client.s3_writes import LARGE_PART_BYTES, SINGLE_BYTES_MAX, tagging_header, unexpired_object_lock
from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.headers import encryption_headers
from api.protocols.s3.formats.headers import METADATA, object_headers
from api.protocols.s3.formats.locks import lock_headers
from api.protocols.s3.protocol.checksums import HEADERS
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL
from api.runtime.http.digests import DIGESTS
from api.runtime.http.ranges import Span
from cluster.limits import KIB, MIB, UPLOAD_PARTS_MAX
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, PartHead, Version
from metaraft.protocol.named_keys import DEFAULT_KEY
from metaraft.protocol.replication import ReplicationRoute
from trilith._client.parts import PART_BYTES_MIN

ORIGIN_METADATA_HEADER = f"{METADATA}trilith-origin"
"""The user metadata header that records a replica's origin (its source version) in a store other than Trilith."""

EQUAL_PART_BYTES = 64 * MIB
"""The minimum part size when an object has to be split again into equal parts."""

_METADATA_BYTES_MAX = 2 * KIB
"""S3's size limit for user metadata. MinIO also counts the prefix of each name towards this limit."""

_ORIGIN_BYTES_MAX = 67

_MD5 = re.compile(r"[0-9a-f]{32}")


@dataclass(frozen=True, slots=True)
class UploadPiece:
    """The byte range that one request uploads: an entire object (`number` 0) or a part. `md5` is None if it must be
    computed."""

    number: int
    span: Span
    md5: bytes | None = None
    checksums: dict[ChecksumAlgorithm, Checksum] = field(default_factory=dict)


def plan_upload_pieces(
    version: Version, heads: Sequence[PartHead], part_bytes_min: int = PART_BYTES_MIN
) -> list[UploadPiece]:
    """Return the pieces in which to upload a version.

    The original parts are kept so that the ETag stays the same, unless S3 does not allow their sizes. The replica of an
    SSE-KMS object gets a new ETag nevertheless, unless the target keeps its version id.
    """
    shows_md5 = version.encryption is None or version.encryption.mode == "s3"
    if not heads and version.size <= SINGLE_BYTES_MAX:
        is_md5 = shows_md5 and not version.has_given_etag and _MD5.fullmatch(version.etag)
        return [
            UploadPiece(0, Span(0, version.size), bytes.fromhex(version.etag) if is_md5 else None, version.checksums)
        ]
    pieces, start = [], 0
    for head in heads:
        pieces.append(
            UploadPiece(head.number, Span(start, start + head.size), head.md5 if shows_md5 else None, head.checksums)
        )
        start += head.size
    sizes = [head.size for head in heads]
    if sizes and min(sizes[:-1], default=part_bytes_min) >= part_bytes_min and max(sizes) <= SINGLE_BYTES_MAX:
        return pieces
    return _split_into_parts(version.size, LARGE_PART_BYTES)


def to_equal_sized_pieces(pieces: list[UploadPiece]) -> list[UploadPiece]:
    """Return parts that every store accepts: numbered consecutively, and of equal size except for a smaller last part.

    Returns the given list itself if it already qualifies.
    """
    size = pieces[-1].span.stop
    like_first = _split_into_parts(size, max(pieces[0].span.stop, PART_BYTES_MIN))
    if [(one.number, one.span) for one in pieces] == [(one.number, one.span) for one in like_first]:
        return pieces
    return _split_into_parts(size, max(EQUAL_PART_BYTES, math.ceil(size / UPLOAD_PARTS_MAX)))


def _split_into_parts(size: int, part_bytes: int) -> list[UploadPiece]:
    starts = enumerate(range(0, max(size, 1), part_bytes), 1)
    return [UploadPiece(number, Span(start, min(start + part_bytes, size))) for number, start in starts]


def origin_header_fits(version: Version) -> bool:
    """Return whether a version's user metadata stays within S3's size limit if the `ORIGIN_METADATA_HEADER` header is
    added.

    If it does not, the replica is sent without that header, and may arrive twice after a lost response.
    """
    sizes = {name: len(value) for name, value in object_headers(version) if name.startswith(METADATA)}
    return (
        sum(len(name) + size for name, size in (sizes | {ORIGIN_METADATA_HEADER: _ORIGIN_BYTES_MAX}).items())
        <= _METADATA_BYTES_MAX
    )


def content_type_and_metadata_names(key: str, version: Version) -> tuple[str, ...] | None:
    """Return the content type and the user metadata names of a simple version, or None if the version is not simple.

    A version is simple if it has nothing else that a store could drop. A key that ends in a slash is not simple,
    because some stores turn it into a folder.
    """
    is_plain = not (version.headers or version.tags or version.lock or version.encryption or key.endswith("/"))
    return (version.content_type, *version.user_metadata) if is_plain and key.isprintable() else None


def choose_checksum_algorithm(version: Version, pieces: Sequence[UploadPiece]) -> ChecksumAlgorithm | None:
    """Return the first of the version's checksum algorithms that the target can verify and store, or None."""
    for algorithm, checksum in version.checksums.items():
        types = DIGESTS[algorithm].types if pieces and pieces[0].number else ("FULL_OBJECT",)
        if algorithm in HEADERS and checksum.type in types and all(algorithm in piece.checksums for piece in pieces):
            return algorithm
    return None


def replica_key_name(encryption: Encryption, route: ReplicationRoute) -> str:
    """Return the KMS key for a replica, or the empty string for the target's default key, which everybody may use."""
    if encryption.mode != "kms":
        return ""
    return route.kms_key or ("" if encryption.key.name == DEFAULT_KEY else encryption.key.name)


def replica_request_headers(version: Version, route: ReplicationRoute, now_ms: float, *, raw: bool) -> dict[str, str]:
    """Return the request headers that give a replica the metadata, tags, lock and encryption of a version.

    With `raw`, all user metadata is sent, in UTF-8 exactly as it is stored.
    """
    shown = dict(object_headers(version))
    shown.pop("x-amz-tagging-count", None)
    if raw:
        shown |= {METADATA + name: value for name, value in version.user_metadata.items()}
    else:
        shown.pop(SNOWBALL, None)  # MinIO would extract the replica as an archive, overwriting other keys
    shown.pop(ORIGIN_METADATA_HEADER, None)
    headers = dict(
        encode_header_for_forwarding(name, value.encode().decode("latin-1")) for name, value in shown.items()
    )
    if version.tags:
        headers["x-amz-tagging"] = tagging_header(version.tags)
    if route.storage_class:
        headers["x-amz-storage-class"] = route.storage_class
    if version.lock is not None:
        headers.update(lock_headers(unexpired_object_lock(version.lock, now_ms)))
    if (encryption := version.encryption) is not None:
        choice = EncryptionChoice(encryption.mode, replica_key_name(encryption, route), encryption.context)
        headers.update(encryption_headers(choice, with_context=True))
    return headers
