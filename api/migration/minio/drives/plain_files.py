"""Reads keys in MinIO's layout `fs`, in which each object is an ordinary file, with optional metadata in an
`fs.json`.

A file that does not match the ETag in its `fs.json` is reported, and not copied. Its owner can check it, and then
upload it with `trilith put`.
"""

import mimetypes
import stat
from collections.abc import Generator, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec

from api.migration.minio.drives.files import (
    FILE_ABSENT_ERRORS,
    MINIO_SYSTEM_FOLDER,
    Drive,
    describe_file_error,
    escape_file_name,
    invalid_key_reason,
    sort_unique_names,
    walk,
)
from api.migration.minio.drives.stored import (
    PARTS_MAX,
    Part,
    Shard,
    StoredKey,
    StoredVersion,
    make_damaged_key,
    split_metadata,
)
from cluster.errors import UNDECODABLE, Corrupt
from cluster.limits import MIB

_JSON_BYTES_MAX = 4 * MIB
"""The size limit of an `fs.json`. It is enough for the metadata of 10,000 parts."""

_FORMATS = ("1.0.0", "1.0.1", "1.0.2")
_DEFAULT_CONTENT_TYPE = "application/octet-stream"
_FOLDER_METADATA = {"etag": "d41d8cd98f00b204e9800998ecf8427e", "content-type": _DEFAULT_CONTENT_TYPE}


class _Part(msgspec.Struct, rename="camel"):
    number: Annotated[int, msgspec.Meta(ge=0, le=PARTS_MAX)]
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    actual_size: int = 0


class _Metadata(msgspec.Struct, forbid_unknown_fields=True):
    version: str
    format: str = ""
    minio: object = None
    checksum: object = None
    meta: dict[str, str] | None = None
    parts: Annotated[list[_Part], msgspec.Meta(max_length=PARTS_MAX)] | None = None


class FsLayoutDrive:
    """Reads keys from the single drive of MinIO's `fs` layout. It has the same methods as `ErasureCodedDrives`."""

    def __init__(self, folder: Path) -> None:
        self._drive = Drive(folder)

    def list_top_folders(self) -> dict[str, bool]:
        """Return the top-level folders, all mapped to True (a real bucket), because this layout never has leftover
        folders of deleted buckets. Raises Corrupt (Unreadable) if the drive cannot be listed."""
        try:
            return {entry.name: True for entry in self._drive.list_entries("") if not entry.is_file()}
        except OSError as error:
            raise Corrupt("Unreadable", describe_file_error(error)) from error

    def read_key(self, bucket: str, name: str) -> StoredKey:
        """Read one key. The result has no versions if the key does not exist.

        A key with a damaged `fs.json` can be read again once that file is deleted, unless the object was encrypted or
        compressed.
        """
        try:
            version = self._read_version(f"{bucket}/{name}")
        except FILE_ABSENT_ERRORS:
            version = None
        except OSError as error:
            return make_damaged_key(name, describe_file_error(error))
        except (*UNDECODABLE, ValueError) as error:
            return make_damaged_key(name, f"the object's fs.json cannot be read: {str(error)[:200]}")
        return StoredKey(name, [version] if version else [])

    def paths_of_key(self, bucket: str, key: StoredKey) -> tuple[list[str], list[str]]:
        """Return the paths of a key's files, and an empty list of data folders.

        A key that is an empty folder has no file. It gets a placeholder name inside the folder, because removing a name
        also removes the empty folders above it.
        """
        path = f"{bucket}/{key.name}"
        return [
            f"{path}absent" if path.endswith("/") else path,
            f"{MINIO_SYSTEM_FOLDER}/buckets/{path.rstrip('/')}/fs.json",
        ], []

    def walk_keys(self, bucket: str) -> Iterator[StoredKey]:
        """Yield all keys below a folder. Raises Refused (CannotRecord) if a temporary file cannot be written."""
        return walk(bucket, partial(self._visit_path, bucket), self._load_into_cache)

    def _load_into_cache(self, path: str) -> None:
        self._drive.stat(path)
        self._drive.load_into_cache(f"{MINIO_SYSTEM_FOLDER}/buckets/{path}", "fs.json")

    def _visit_path(self, bucket: str, path: str) -> Generator[StoredKey, None, Iterable[str]]:
        name = path[len(bucket) + 1 :]
        if reason := invalid_key_reason(name):
            yield make_damaged_key(escape_file_name(name), reason)
            return ()
        for spelling in (name, f"{name}/") if name else ():
            if (key := self.read_key(bucket, spelling)).versions:
                yield key
                return ()
        try:
            return sort_unique_names(entry.name for entry in self._drive.list_entries(path))
        except FILE_ABSENT_ERRORS:
            return ()
        except OSError as error:
            yield make_damaged_key(f"{name}/", describe_file_error(error))
            return ()

    def _read_version(self, path: str) -> StoredVersion | None:
        status = self._drive.stat(path)
        modified_ns, size = min(max(status.st_mtime_ns, 0), 2**63 - 1), status.st_size
        if stat.S_ISDIR(status.st_mode):
            if not path.endswith("/") or any(self._drive.list_entries(path[:-1])):
                return None
            return StoredVersion(modified_ns=modified_ns, metadata=_FOLDER_METADATA, parts=(Part(0, 0, 0),))
        self._drive.open(path).close()  # fail early for links and unreadable files, so that the plan reports them
        found = self._read_fs_json(path)
        metadata, internal = split_metadata((name, value.encode()) for name, value in (found.meta or {}).items())
        if not metadata.get("content-type"):
            metadata["content-type"] = mimetypes.guess_file_type(f"x{Path(path).suffix}")[0] or _DEFAULT_CONTENT_TYPE
        parts = tuple(Part(part.number, part.size, part.actual_size) for part in found.parts or ())
        if (stated := sum(part.stored_bytes for part in parts)) not in (0, size):
            raise OSError(0, f"the file has {size} bytes, but the parts in its fs.json add up to {stated}", path)
        return StoredVersion(
            modified_ns=modified_ns,
            metadata=metadata,
            internal=internal,
            parts=parts if stated else (Part(0, size, 0),),
            shards=(Shard(0, self._drive, path, 0),),
        )

    def _read_fs_json(self, path: str) -> _Metadata:
        try:
            raw = self._drive.read(f"{MINIO_SYSTEM_FOLDER}/buckets/{path}/fs.json", _JSON_BYTES_MAX)
        except FILE_ABSENT_ERRORS:
            return _Metadata(_FORMATS[-1])
        found = msgspec.json.decode(raw, type=_Metadata)
        if found.version not in _FORMATS:
            raise ValueError(f"unknown format {found.version!r}")
        return found
