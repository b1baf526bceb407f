"""Writes the layout `fs` by its description, because no release that writes this layout can be installed."""

import json
import os

from api.migration.minio.drives.shards import ShardCheck, read_part_as_stored
from api.migration.minio.drives.users import list_iam_files
from api.migration.minio.drives.volume import Volume
from tests.minio_volumes.volumes import VARIABLES, unpack

BUCKETS = ("empty", "plain", "secret")

IMPOSSIBLE = {("plain", "a/b"), ("plain", "file/below"), ("plain", "folder/"), ("secret", "folder/")}
"""A file has nothing below it, and a folder has no metadata."""


def write_plain_files(folder):
    """Write the users and the unversioned buckets of `one-drive` to `folder/fs`, and return that path."""
    volume, drive = Volume(unpack("one-drive", folder), VARIABLES), folder / "fs"
    system = drive / ".minio.sys"
    write(system / "format.json", b'{"version":"1","format":"fs","id":"plain-files","fs":{"version":"2"}}')
    for path in ("config/config.json", *list_iam_files(volume)):
        write(system / path, volume.read_encrypted_system_file(path))
    for bucket in BUCKETS:
        (drive / bucket).mkdir()
        write(system / (path := f"buckets/{bucket}/.metadata.bin"), volume.read_system_file(path))
        for key, [version], _ in volume.drives.walk_keys(bucket):
            if (bucket, key) not in IMPOSSIBLE:
                parts = [
                    b"".join(read_part_as_stored(version, at, ShardCheck.NONE)) for at in range(len(version.parts))
                ]
                write(drive / bucket / key, b"".join(parts))
                os.utime(drive / bucket / key, ns=(0, version.modified_ns))
                write(system / "buckets" / bucket / key / "fs.json", _metadata(version))
    return drive


def write(file, content):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)


def _metadata(version):
    meta = {name: value.encode("latin-1").decode() for name, value in version.metadata.items()}
    meta |= {f"X-Minio-Internal-{name}": value.decode() for name, value in version.internal.items() if name != "crc"}
    document = {"version": "1.0.2", "checksum": {"algorithm": "", "blocksize": 0, "hashes": None}, "meta": meta}
    if "-" in meta["etag"]:
        document["parts"] = [dict(zip(("number", "size", "actualSize"), part, strict=True)) for part in version.parts]
    return json.dumps(document).encode()
