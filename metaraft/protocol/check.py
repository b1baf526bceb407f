"""The results of `metaraft.check`, which finds inconsistencies between the rows of the metadata."""

import msgspec

from metaraft.protocol.model import Scheme, Usage


class ObjectWithMissingKey(msgspec.Struct, frozen=True):
    """An upload or object version that needs the missing encryption key `named_key`.

    `upload_id` is in hex, and is empty for a version. `revision` is None for a null version. `ended` means that the
    version exists only in snapshots or in the bucket's history.
    """

    bucket: str
    key: str
    named_key: str
    revision: int | None = None
    upload_id: str = ""
    ended: bool = False
    stored_id: str = ""


class NamedKeyFindings(msgspec.Struct):
    """The problems found with named (KMS) encryption keys. `wrong` describes incorrect use counts. `keyless_count` is
    the number of versions and uploads whose key is missing, and `keyless` lists the first few."""

    wrong: list[str] = []
    keyless_count: int = 0
    keyless: list[ObjectWithMissingKey] = []


class ChunkRefcountMismatch(msgspec.Struct, frozen=True):
    """A chunk whose stored reference count is wrong. `found` is the actual number of references, and `stored` is the
    count in the chunk's row, or None if the row is missing. `chunk_id` is in hex."""

    scheme: Scheme
    chunk_id: str
    found: int
    stored: int | None


class UsageMismatch(msgspec.Struct, frozen=True):
    """The usage of a bucket, or of an owner if `bucket` is empty. `found` is the sum over the versions, and `stored` is
    the value of the counter."""

    bucket: str
    owner: str
    found: Usage
    stored: Usage


class WrongCounters(msgspec.Struct):
    """The inconsistencies that a check of the metadata has found.

    `wrong_chunks` is the number of chunks with a wrong reference count, and `chunks` lists the first few. Each list of
    strings describes the errors in one area:

    * `access`: access control rows.
    * `quotas`: quotas.
    * `lifecycle`: buckets whose lifecycle rule rows are missing or left over.
    * `rewrites`: rewrite rows.
    * `feeds`: change feed rows.
    * `replication`: replication backlogs.
    * `classes`: storage class counters.
    * `past`: snapshot and history rows.
    * `backups`: backup records.
    * `savings`: counters of the bytes that compression saves.
    * `slices`: overlapping shares of stewards.
    * `inventory`: inventory rows.
    * `version_ids`: rows of version ids that clients have supplied.
    """

    wrong_chunks: int = 0
    chunks: list[ChunkRefcountMismatch] = []
    usage: list[UsageMismatch] = []
    access: list[str] = []
    quotas: list[str] = []
    lifecycle: list[str] = []
    rewrites: list[str] = []
    named_keys: NamedKeyFindings = msgspec.field(default_factory=NamedKeyFindings)
    feeds: list[str] = []
    replication: list[str] = []
    classes: list[str] = []
    past: list[str] = []
    backups: list[str] = []
    savings: list[str] = []
    slices: list[str] = []
    inventory: list[str] = []
    version_ids: list[str] = []
