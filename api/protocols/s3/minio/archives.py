"""Reads a client's tar archive from memory, in small steps and with size limits. Does no I/O.

`tarfile` is used only to parse individual headers. Its archive reader has no limits for extended headers and sparse
files, and treats a corrupt header as the end of the archive. Source: POSIX, 'pax Interchange Format'.
"""

import tarfile
import zlib
from collections.abc import Iterator
from typing import NamedTuple

from api.protocols.s3.minio import s2
from cluster.errors import Refused
from cluster.limits import KIB, MIB
from cluster.memory import memory_budget

ARCHIVE_BYTES_MAX = 128 * MIB
"""The maximum size of an archive, both as it is sent and after decompression."""

MEMBERS_MAX = 10_000
"""The maximum number of files and directories in one archive. All of them must be stored within the SDKs' timeout of
one minute."""

_EXTENDED_BYTES_MAX = 16 * KIB
_RECORDS_MAX = 100
_GZIP = b"\x1f\x8b"

_GZIP_STEP_BYTES = 4 * KIB
"""The number of compressed bytes to process in one step. Deflate expands data at most 1,032 times, so a step produces
at most about 4 MiB."""


class ArchiveMember(NamedTuple):
    """A file or directory in a tar archive. Its content is the `size` bytes at the offset `start`, and `records` has
    its pax extended header."""

    name: str
    is_folder: bool
    start: int
    size: int
    records: dict[str, str]


def is_compressed(data: bytearray) -> bool:
    """Return whether an archive is compressed with gzip, S2 or Snappy."""
    return data.startswith((_GZIP, *s2.MAGIC))


def decompress(data: bytearray) -> Iterator[bytes]:
    """Decompress an archive, and yield the tar data in pieces, which may be empty.

    Raises Refused: InvalidRequest if the data is corrupt, EntityTooLarge if it exceeds the size limit.
    """
    size = 0
    try:
        for piece in _gunzip(data) if data.startswith(_GZIP) else s2.decompress(memoryview(data)):
            size += len(piece)
            check_archive_size(size)
            yield piece
    except (ValueError, IndexError, zlib.error) as error:
        raise _invalid_archive_error(error) from None


def check_archive_size(size: int) -> None:
    """Check that an archive of `size` bytes is within the limit. Raises Refused (EntityTooLarge) otherwise."""
    # The compressed and the decompressed archive must fit together into the memory budget for archives, and into one
    # caller's share of that budget.
    if size > (most := memory_budget.bytes_for_budget_share(1 / 9, ARCHIVE_BYTES_MAX, min(ARCHIVE_BYTES_MAX, 4 * MIB))):
        message = (
            f"An archive must not exceed {most} bytes, before or after decompression; split it into several archives."
        )
        raise Refused("EntityTooLarge", message, limit={"archive_bytes_max": most})


def _gunzip(data: bytearray) -> Iterator[bytes]:
    stream, at = zlib.decompressobj(wbits=31), 0
    while step := data[at : at + _GZIP_STEP_BYTES]:
        if stream.eof:  # a gzip file may consist of several concatenated streams
            stream = zlib.decompressobj(wbits=31)
        yield stream.decompress(step)
        at += len(step) - len(stream.unused_data)
    if not stream.eof:
        raise ValueError("the gzip stream is truncated")


def read_members(tar: bytearray) -> Iterator[ArchiveMember]:
    """Yield the members of a tar archive in order. The empty blocks at the end are optional, because MinIO's SDK for Go
    omits them.

    Raises Refused (InvalidRequest) if the archive is corrupt or has too many members.
    """
    at = count = 0
    try:
        while any(tar[at : at + tarfile.BLOCKSIZE]):
            if (count := count + 1) > MEMBERS_MAX:
                message = (
                    f"An archive must not contain more than {MEMBERS_MAX} files and directories; "
                    "split it into several archives."
                )
                raise Refused("InvalidRequest", message, limit={"archive_members_max": MEMBERS_MAX})
            member = _read_member(tar, at)
            at = _round_up_to_block(member.start + member.size)
            yield member
        if tar.count(0, at) < len(tar) - at:
            raise ValueError("there is data after the end of the archive")
    except (ValueError, tarfile.HeaderError) as error:
        raise _invalid_archive_error(error) from None


def _read_member(tar: bytearray, at: int) -> ArchiveMember:
    header, start = _read_tar_header(tar, at)
    records: dict[str, str] = {}
    if header.type in (tarfile.XHDTYPE, tarfile.GNUTYPE_LONGNAME):
        if header.size > _EXTENDED_BYTES_MAX:
            raise ValueError(f"an extended header has more than {_EXTENDED_BYTES_MAX} bytes")
        extended = tar[start : start + header.size]
        records = (
            _parse_pax_records(extended)
            if header.type == tarfile.XHDTYPE
            else {"path": extended.rstrip(b"\0").decode()}
        )
        header, start = _read_tar_header(tar, _round_up_to_block(start + header.size))
    name = records.get("path", header.name).encode().decode()  # raises for a name that is not UTF-8
    is_sparse = header.type == tarfile.GNUTYPE_SPARSE or any(key.startswith("GNU.sparse.") for key in records)
    if not (header.isfile() or header.isdir()) or is_sparse or int(records.get("size", header.size)) != header.size:
        raise ValueError(f"{name[:200]!r} is neither a regular file nor a directory")
    return ArchiveMember(name, header.isdir(), start, 0 if header.isdir() else header.size, records)


def _read_tar_header(tar: bytearray, at: int) -> tuple[tarfile.TarInfo, int]:
    """Parse the tar header at the offset `at`, and return it with the offset of the member's content."""
    start = at + tarfile.BLOCKSIZE
    header = tarfile.TarInfo.frombuf(bytes(tar[at:start]), "utf-8", "surrogateescape")
    if not 0 <= header.size <= len(tar) - start:
        raise ValueError("the archive is truncated")
    return header, start


def _parse_pax_records(data: bytearray) -> dict[str, str]:
    """Parse the records of a pax extended header, each of which is `LENGTH NAME=VALUE` and a line feed. Extended file
    attributes are skipped, because they may be binary."""
    records: dict[str, str] = {}
    for _ in range(_RECORDS_MAX + 1):
        if not data:
            return records
        length = int(data[: data.index(b" ", 0, 8)])
        name, equals, value = data[:length].partition(b" ")[2].partition(b"=")
        if not (0 < length <= len(data) and equals and value.endswith(b"\n")):
            raise ValueError("an extended header of the archive is corrupt")
        if b".xattr." not in name:
            records[name.decode()] = value[:-1].decode()
        data = data[length:]
    raise ValueError(f"an extended header has more than {_RECORDS_MAX} records")


def _round_up_to_block(at: int) -> int:
    return at + -at % tarfile.BLOCKSIZE


def _invalid_archive_error(error: Exception) -> Refused:
    return Refused(
        "InvalidRequest", f"The request body is not a valid tar archive (uncompressed, gzip or S2): {str(error)[:300]}"
    )
