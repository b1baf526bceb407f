"""The results of `metaraft.check`: where the rows of the metadata disagree."""

import msgspec

from metaraft.protocol.model import Scheme, Usage


class Keyless(msgspec.Struct, frozen=True):
    """An upload (id in hex), or else a version, that needs the key `named_key`. `revision` is None for a null
    version. An `ended` version exists only as a preserved version."""

    bucket: str
    key: str
    named_key: str
    revision: int | None = None
    upload_id: str = ""
    ended: bool = False
    stored_id: str = ""


class KeyFindings(msgspec.Struct):
    """`wrong` describes wrong use counts. `keyless` lists the first of `keyless_count` versions and uploads."""

    wrong: list[str] = []
    keyless_count: int = 0
    keyless: list[Keyless] = []


class ChunkCount(msgspec.Struct, frozen=True):
    """A chunk (id in hex) with `found` references, while its row counts `stored`. `stored` is None without a row."""

    scheme: Scheme
    chunk_id: str
    found: int
    stored: int | None


class UsageCount(msgspec.Struct, frozen=True):
    """The usage of a bucket, or of an owner if `bucket` is empty. `found` is the sum over the versions, and `stored` is
    the value of the counter."""

    bucket: str
    owner: str
    found: Usage
    stored: Usage


class WrongCounters(msgspec.Struct):
    """The counters that are wrong. `wrong_chunks` is the number of chunks with a wrong count, and `chunks` lists the
    first of these chunks. `access` describes wrong rows of access control, `quotas` wrong quotas, `feeds`
    wrong rows of change feeds, `replication` wrong backlogs, `rewrites` wrong rows of rewrites, `classes` wrong counts
    of storage classes, `past` wrong rows of snapshots and histories, and `lifecycle` buckets whose rows of lifecycle
    rules are missing or left over. `backups` describes wrong records of backups, and `savings` wrong counts of what
    compression saves. `slices` describes overlapping shares of stewards, and `inventory` wrong rows of inventories.
    `version_ids` describes wrong rows of given ids."""

    wrong_chunks: int = 0
    chunks: list[ChunkCount] = []
    usage: list[UsageCount] = []
    access: list[str] = []
    quotas: list[str] = []
    lifecycle: list[str] = []
    rewrites: list[str] = []
    named_keys: KeyFindings = msgspec.field(default_factory=KeyFindings)
    feeds: list[str] = []
    replication: list[str] = []
    classes: list[str] = []
    past: list[str] = []
    backups: list[str] = []
    savings: list[str] = []
    slices: list[str] = []
    inventory: list[str] = []
    version_ids: list[str] = []
