"""Parses `xl.meta`, the file in which a MinIO drive stores all versions of a key, and the shards of small versions."""

import contextlib
import io
import os
from typing import Annotated, BinaryIO, NamedTuple

import msgspec
from msgspec import Meta, Raw, field
from xxhash import xxh64_intdigest

from api.migration.importing.listing import NULL
from api.migration.minio.drives.stored import PARTS_MAX, Coding, Part, StoredVersion, split_metadata
from cluster.errors import UNDECODABLE, Corrupt
from cluster.limits import MIB

METADATA_BYTES_MAX = 64 * MIB
"""The size limit for the metadata in an `xl.meta`, excluding inline shards. It is enough for about 150,000 versions of
one key."""

VERSIONS_MAX = 200_000
SET_DRIVES_MAX = 16

_BLOCK_BYTES_MAX = 10 * MIB
"""The largest erasure block size. MinIO's blocks are 1 MiB, and were 10 MiB until 2021."""

_MINOR_VERSION_BY_MAGIC = {b"XL2 1   ": 0} | {b"XL2 \1\0%c\0" % minor: minor for minor in (1, 2, 3)}
_INNER_FORMAT_MAX = 3

_BIN, _STR, _MAP = {0xC4: 1, 0xC5: 2, 0xC6: 4}, {0xD9: 1, 0xDA: 2, 0xDB: 4}, {0xDE: 2, 0xDF: 4}
_INT = {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xD1: 2, 0xD2: 4}
"""Maps each msgpack integer tag to the size in bytes of the number that follows it."""

type _Id = Annotated[bytes, Meta(min_length=16, max_length=16)]
type _Natural = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class _DeleteMarkerRecord(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    id: _Id = field(name="ID")
    modified_ns: _Natural = field(name="MTime")
    internal: dict[str, bytes | None] | None = field(name="MetaSys", default=None)


class _ObjectRecord(_DeleteMarkerRecord, kw_only=True):
    data_folder: _Id = field(name="DDir")
    code: int = field(name="EcAlgo")
    data: Annotated[int, Meta(ge=1, le=SET_DRIVES_MAX)] = field(name="EcM")
    parity: Annotated[int, Meta(ge=0, le=SET_DRIVES_MAX)] = field(name="EcN")
    block_bytes: Annotated[int, Meta(ge=MIB, le=_BLOCK_BYTES_MAX)] = field(name="EcBSize")
    distribution: list[int] = field(name="EcDist")
    hash: int = field(name="CSumAlgo")
    numbers: list[Annotated[int, Meta(ge=0, le=PARTS_MAX)]] = field(name="PartNums")
    stored_sizes: list[_Natural] = field(name="PartSizes")
    sizes: list[int] | None = field(name="PartASizes", default=None)
    stored_bytes: int = field(name="Size")
    # Left undecoded, because the metadata values may not be UTF-8.
    metadata: dict[str, Raw] | None = field(name="MetaUsr", default=None)
    # The shard number is unreliable after an object is copied onto itself.
    shard: int = field(name="EcIndex", default=0)
    part_etags: Raw = field(name="PartETags", default=Raw())
    part_indexes: Raw = field(name="PartIdx", default=Raw())


class _VersionBody(msgspec.Struct, forbid_unknown_fields=True):
    kind: int = field(name="Type")
    content: _ObjectRecord | None = field(name="V2Obj", default=None)
    marker: _DeleteMarkerRecord | None = field(name="DelObj", default=None)
    old_content: Raw = field(name="V1Obj", default=Raw())
    written_by: int = field(name="v", default=0)


class _OldMetadata(msgspec.Struct, forbid_unknown_fields=True):
    bodies: Annotated[list[_VersionBody], Meta(max_length=VERSIONS_MAX)] = field(name="Versions")


_decode_body = msgspec.msgpack.Decoder(_VersionBody).decode


class DriveVersion(NamedTuple):
    """A version in one drive's `xl.meta`, with the number of that drive's shard. `offset` is the shard's position if it
    is stored inline in `xl.meta`."""

    version: StoredVersion
    shard: int
    offset: int | None


def parse(file: BinaryIO, drive_index: int = 0) -> list[DriveVersion]:
    """Return the versions in an `xl.meta`, newest first. `drive_index` is the drive's index in its erasure set.

    Raises Corrupt (BadMetadata) if the file is damaged or has an unknown format, and OSError if it cannot be read.
    """
    try:
        bodies = _read_version_bodies(file)
        offsets = _read_inline_shard_offsets(file, len(bodies))
        return [_convert_version_body(body, offsets, drive_index) for body in bodies]
    except (*UNDECODABLE, ValueError) as error:
        raise Corrupt("BadMetadata", str(error)[:200]) from None


def _read_version_bodies(file: BinaryIO) -> list[_VersionBody]:
    if (minor := _MINOR_VERSION_BY_MAGIC.get(magic := file.read(8))) is None:
        raise ValueError(f"the file has the unknown format {magic!r}" if magic else "the file is empty")
    size = _read_msgpack_number(file, _BIN) if minor else file.seek(0, os.SEEK_END) - file.seek(8)
    if size > METADATA_BYTES_MAX:
        raise ValueError(f"the file has {size} bytes of metadata; the limit is {METADATA_BYTES_MAX}")
    raw = file.read(size)
    if minor >= 2 and _read_msgpack_number(file, _INT, range(0x80)) != xxh64_intdigest(raw) & 0xFFFFFFFF:
        raise ValueError("the metadata does not match its checksum")
    if minor < 3:
        return msgspec.msgpack.decode(raw, type=_OldMetadata).bodies[::-1]
    inner = io.BytesIO(raw)
    *formats, count = (_read_msgpack_number(inner, _INT, range(0x80)) for _ in range(3))
    if max(formats) > _INNER_FORMAT_MAX:
        raise ValueError(f"the versions in the file have the unknown format {formats[0]}.{formats[1]}")
    if count > VERSIONS_MAX:
        raise ValueError(f"the file has {count} versions; the limit is {VERSIONS_MAX}")
    bodies = []
    for _ in range(count):
        inner.read(_read_msgpack_number(inner, _BIN))  # skip the version's header, which only repeats parts of its body
        bodies.append(_decode_body(inner.read(_read_msgpack_number(inner, _BIN))))
    if inner.read(1):
        raise ValueError(f"the file has unexpected data after its {count} versions")
    return bodies


def _read_inline_shard_offsets(file: BinaryIO, versions: int) -> dict[str, int]:
    """Return the file offset of each inline shard. No checksum covers this map, so damage is not an error, and only
    makes the later shards count as missing."""
    offsets = {}
    with contextlib.suppress(ValueError):
        count = _read_msgpack_number(file, _MAP, range(0x80, 0x90)) if file.read(1) == b"\1" else 0
        for _ in range(min(count, 2 * versions + 1)):
            name = file.read(_read_msgpack_number(file, {0xD9: 1}, range(0xA0, 0xC0))).decode()
            size = _read_msgpack_number(file, _BIN)
            offsets[name] = file.seek(size, os.SEEK_CUR) - size
    return offsets


def _read_msgpack_number(file: BinaryIO, tags: dict[int, int], short: range = range(0)) -> int:
    """Read a msgpack integer or length. The tags in the range `short` encode the number in the tag byte itself."""
    if tag := file.read(1):
        if tag[0] in short:
            return tag[0] - short.start
        if (size := tags.get(tag[0])) and len(raw := file.read(size)) == size:
            return int.from_bytes(raw)
    raise ValueError("the file is truncated or damaged")


def _convert_version_body(body: _VersionBody, offsets: dict[str, int], drive_index: int) -> DriveVersion:
    if (found := {1: body.content, 2: body.marker}.get(body.kind)) is None:
        if body.kind != 3:
            raise ValueError(f"a version has the unknown type {body.kind}")
        return DriveVersion(
            StoredVersion(damage="the version has the unsupported format V1Obj of MinIO releases before July 2020"),
            0,
            None,
        )
    version_id = _format_uuid(found.id) if any(found.id) else NULL
    entries = [(name, value or b"") for name, value in (found.internal or {}).items()]
    if not isinstance(found, _ObjectRecord):
        return DriveVersion(StoredVersion(version_id, found.modified_ns, True, *split_metadata(entries)), 0, None)
    if (found.code, found.hash) != (1, 1):
        raise ValueError(f"a version has the unknown algorithms EcAlgo {found.code}, CSumAlgo {found.hash}")
    if sorted(found.distribution) != [*range(1, found.data + found.parity + 1)] or drive_index >= len(
        found.distribution
    ):
        raise ValueError(
            f"a version's shard distribution does not assign one of its {found.data + found.parity} shards to each "
            "drive"
        )
    entries += [(name, _msgpack_string_bytes(value)) for name, value in (found.metadata or {}).items()]
    coding, folder = Coding(found.data, found.parity, found.block_bytes), _format_uuid(found.data_folder)
    metadata, internal = split_metadata(entries)
    version = StoredVersion(
        version_id, found.modified_ns, False, metadata, internal, _extract_parts(found), coding, folder
    )
    offset = offsets.get(version_id, offsets.get(folder)) if len(version.parts) == 1 else None
    return DriveVersion(version, found.distribution[drive_index] - 1, offset)


def _extract_parts(found: _ObjectRecord) -> tuple[Part, ...]:
    count, sizes = len(found.numbers), found.sizes or [0] * len(found.numbers)
    is_consistent = count == len({*found.numbers}) == len(found.stored_sizes) == len(sizes)
    if not is_consistent or sum(found.stored_sizes) != found.stored_bytes:
        raise ValueError(f"the parts of a version do not add up to its {found.stored_bytes} bytes")
    return tuple(map(Part, found.numbers, found.stored_sizes, sizes, strict=True)) or (Part(1, 0, 0),)


def _msgpack_string_bytes(raw: Raw) -> bytes:
    encoded = bytes(raw)
    if encoded[0] not in _STR and not 0xA0 <= encoded[0] < 0xC0:
        raise ValueError("a stored header value is not a string")
    return encoded[1 + _STR.get(encoded[0], 0) :]


def _format_uuid(raw: bytes) -> str:
    digits = raw.hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
