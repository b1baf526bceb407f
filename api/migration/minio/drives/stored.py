"""A key and its versions as MinIO stores them, in any layout. Pure."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from api.migration.importing.listing import NULL
from api.migration.minio.drives.files import Drive

PARTS_MAX = 10_000

_INTERNAL = "x-minio-internal-"
_BOOKKEEPING = (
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
"""The beginnings of the internal entries that change nothing for a client. Drives may differ in them."""


class Part(NamedTuple):
    """A part of a version. `size` is what a client gets. A `number` or a `size` below 1 may mean that it is unknown."""

    number: int
    stored_bytes: int
    size: int


class Coding(NamedTuple):
    """Each block of a part is cut into `data` shards, and has `parity` additional shards."""

    data: int
    parity: int
    block_bytes: int


class Shard(NamedTuple):
    """Where a drive has its share of a version. `number` counts from 0. With an `offset`, `path` is the file that has
    the bytes; otherwise it is the folder of the parts."""

    number: int
    drive: Drive
    path: str
    offset: int | None


class StoredVersion(msgspec.Struct, frozen=True):
    """A version or a delete marker. A plain file has no `coding`. `damage` says why the version cannot be read."""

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
    """A key with its versions, the newest first. `ignored` describes files there that MinIO does not serve either."""

    name: str
    versions: Sequence[StoredVersion] = ()
    ignored: str = ""


def damaged_key(name: str, reason: str) -> StoredKey:
    """A key of which nothing can be read."""
    return StoredKey(name, [StoredVersion(damage=reason)])


def split_metadata(entries: Iterable[tuple[str, bytes]]) -> tuple[dict[str, str], dict[str, bytes]]:
    """The headers in Latin-1, and MinIO's internal entries without their prefix. All names are in lower case."""
    metadata, internal = {}, {}
    for spelling, value in sorted(entries):
        if (name := spelling.lower()).startswith(_INTERNAL) or name == "purgestatus":
            if not (name := name.removeprefix(_INTERNAL)).startswith(_BOOKKEEPING):
                internal[name] = value
        elif name != "x-amz-replication-status":
            metadata[name] = value.decode("latin-1")
    return metadata, internal
