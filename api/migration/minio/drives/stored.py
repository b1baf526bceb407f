"""The data types for a key and its versions as MinIO stores them, in any layout. Does no I/O."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from api.migration.importing.listing import NULL
from api.migration.minio.drives.files import Drive

PARTS_MAX = 10_000

_INTERNAL_PREFIX = "x-minio-internal-"
_BOOKKEEPING_PREFIXES = (
    *("inline-data", "actual-object-size", "erasure-upgraded", "healing", "data-mov", "tagging-timestamp"),
    *(
        "objectlock-legalhold-timestamp",
        "objectlock-retention-timestamp",
        "replica-",
        "replication-",
        "tier-",
        "ilm-atier",
        "archive-",
    ),
)
"""The prefixes of MinIO's internal metadata entries that have no effect for clients. These entries may differ between
drives."""


class Part(NamedTuple):
    """A part of a version. `size` is the size that a client sees. A `number` or `size` below 1 may mean that the value
    is unknown."""

    number: int
    stored_bytes: int
    size: int


class Coding(NamedTuple):
    """The erasure coding of a version. Each block of a part is split into `data` shards, and has `parity` additional
    shards."""

    data: int
    parity: int
    block_bytes: int


class Shard(NamedTuple):
    """The location of one drive's shard of a version.

    `number` starts at 0. If `offset` is set, `path` is the file that contains the shard. Otherwise `path` is the folder
    with the part files.
    """

    number: int
    drive: Drive
    path: str
    offset: int | None


class StoredVersion(msgspec.Struct, frozen=True):
    """A version or delete marker, as stored on MinIO's drives. `coding` is None in the `fs` layout. `damage` is the
    reason why the version cannot be read."""

    id: str = NULL
    modified_ns: int = 0
    marker: bool = False
    metadata: dict[str, str] = {}
    internal: dict[str, bytes] = {}
    parts: tuple[Part, ...] = ()
    coding: Coding | None = None
    data_folder: str = ""
    shards: tuple[Shard, ...] = ()
    damage: str = ""


class StoredKey(NamedTuple):
    """A key with its versions, newest first. `ignored` describes files at that path that are skipped, because MinIO
    does not serve them either."""

    name: str
    versions: Sequence[StoredVersion] = ()
    ignored: str = ""


def make_damaged_key(name: str, reason: str) -> StoredKey:
    """Return a key that consists of a single unreadable version, with the given reason."""
    return StoredKey(name, [StoredVersion(damage=reason)])


def split_metadata(entries: Iterable[tuple[str, bytes]]) -> tuple[dict[str, str], dict[str, bytes]]:
    """Split stored metadata into headers (decoded as Latin-1) and MinIO's internal entries (without their prefix). All
    names are converted to lower case."""
    metadata, internal = {}, {}
    for spelling, value in sorted(entries):
        if (name := spelling.lower()).startswith(_INTERNAL_PREFIX) or name == "purgestatus":
            if not (name := name.removeprefix(_INTERNAL_PREFIX)).startswith(_BOOKKEEPING_PREFIXES):
                internal[name] = value
        elif name != "x-amz-replication-status":
            metadata[name] = value.decode("latin-1")
    return metadata, internal
