"""Defines the on-disk format of the metadata: the kinds of rows, their keys and their values. Does no I/O.

Kinds and their keys (big-endian integers, so byte order is the order of numbers; `0x00` is one NUL byte):

| kind | key | value |
|---|---|---|
| LOCAL | name | state of this member's own file, such as its format and applied index. Not in the set hash |
| STATE | | `State`: state time, number of the newest RESULTS row, feature level, next bucket id |
| SPACE | space | `Space`: revision, horizon |
| NAME | bucket name | `BucketNameRow`: space and bucket id |
| BUCKET | space, bucket id | `Bucket` |
| DISK | disk id | `Disk` |
| RESULTS | expiry minute, sequence number | results of one or more entries by idempotency key |
| USER | name | `User` |
| USER_ID | canonical id | name of the user, empty if it was a deleted root user: that id is never reused |
| USER_EMAIL | email | name of the user |
| ACCESS_KEY | access key | `AccessKey` |
| USER_KEY | user's name, `0x00`, access key | empty: the keys of a user |
| GROUP, ROLE, POLICY, PROFILE | unique id | `Group`, `Role`, `ManagedPolicy`, `InstanceProfile` |
| ENTITY_NAME | account, `0x00`, `u`, `g`, `r`, `p` or `i`, name | unique id of the IAM user, group, role, ... |
| ACCOUNT | account | `AccountCounts`, unless all are 0 |
| MEMBER | group's or role's id, `0x00`, id | empty: the users of a group, the instance profiles of a role |
| POLICY_USE | policy's id, `0x00`, `a` or `b`, `u`, `g` or `r`, id | empty: who has it attached, or as boundary |
| INLINE_POLICY | `u`, `g` or `r`, id, `0x00`, name | document of an inline policy |
| POLICY_DOCUMENT | policy's id, `0x00`, number | document of a version of a managed policy |
| ACCESS_CHANGES | | the subjects of the latest changes of access rules, from level 3 on |
| NAMED_KEY | name, `0x00`; then key id, version | `NamedKey`; then the `KeyVersionUsage` of each used version |
| SETTING | space, bucket id, name | a bucket's setting, as encoded by the API |
| STEWARDSHIP | | `LeaseRow`: the steward's lease |
| SHARES, RESERVATIONS | | the slices of each steward; until when the stewards have reserved each common rate |
| MEMBERSHIP | | `Membership`. Missing in a store older than this row, until the membership changes |
| UNDER_REPLICATED | space | `UnderReplicated`, from the replacement of a disk until all replicas are restored |
| REPAIR | space | `RepairProgress`, as last reported by a steward |
| SLICE_SCAN | space, slice | `SliceScan`: the latest scan of the chunks in that slice |
| BUCKET_USAGE, OWNER_USAGE | space, and bucket id or owner | `Usage` |
| SAVING | space, and perhaps bucket id | a `Usage` with the bytes that compression saves, unless they are 0 |
| QUOTA | space, `b` and bucket name, or `u` and account | `Quota` |
| TWIN | space, bucket id, revision | the revisions of a version's twins; without a revision, the uncharged `Usage` |
| SIGN_OUT | hash of a key or of a role's user | `SignOuts` |
| VERSION | space, bucket id, key, `0x00`, ~revision | `Version`; the newest of a key comes first |
| NULL | space, bucket id, key, `0x00` | revision of the key's null version, if that is not the newest version |
| GIVEN_ID | space, bucket id, key, `0x00`, hash of the id, ~revision | empty: see `metaraft.rows.version_ids` |
| PAST to ENDED_JOB | space, bucket's or job's id, ... | see `metaraft.rows.bucket_snapshots` and `metaraft.rows.jobs` |
| UPLOAD | space, bucket id, key, `0x00`, upload id | `Upload` |
| PART | space, upload id, number | `PartHead` of an upload, or of the object completed from it |
| PART_CHUNKS | space, upload id, number | that part's `ChunkRef`s, which a completion need not read |
| ASSEMBLY | space, upload id | `UploadAssembly`: how many versions reference these parts, and what the first one was |
| CONVERSION | space, bucket id, number | `Conversion`: rows that may not have their bucket's scheme yet |
| REWRITE | as VERSION | `QueuedRewrite`: a version that must be stored again, with its draft |
| REWRITE_PROGRESS | space, bucket id | `RewriteProgress`, unless it is empty |
| LIFECYCLE_RULES | space, bucket id | the lifecycle rules of a bucket, as encoded by the API |
| LIFECYCLE_SCAN | space, bucket id | `LifecycleScan` of a bucket with such rules |
| LIFECYCLE_TOTALS | space | `LifecycleTotals`, from the first scan on |
| INVENTORY | space, bucket id, name | `Inventory` |
| INVENTORY_DUE | space, date, bucket id, name | empty: the inventories in the order in which they are due |
| REPORT_FILE | space, revision, number | a `ReportFile` of a running report |
| CLASS | name | `DefinedClass` |
| TARGET | name | `Target` |
| TRUST | `r`, `s`, or `h` and a public key | the `Registry`; the `SharedFiles`; a `HostState` |
| EDGE | name | `Edge` |
| STANDBY | `s` and name, or `p` | `Standby`; the `Predecessor` of a promoted standby |
| BACKUP | space, destination | `BackupRecord` |
| PAUSE | | empty: the cluster was restored, and not yet resumed |
| REPLICATION | space, `r` and bucket id, or `l` and link id | a bucket's `ReplicationRuleSet`; a `Link` |
| REPLICATION | space, `d` and link id, or `a` and revision | some `Difference`s of a link; an `AncestorCluster` |
| BACKLOG | space, link id, `e`, key, `0x00` | empty: a key that has priority in the backlog |
| BACKLOG | space, link id, `k`, key, `0x00`, revision | `BacklogEntry`; and an empty row under `d`, date, revision |
| CHANGE | space, bucket id, revision | `Change` in the feed of a bucket |
| FEED | space, bucket id | `Feed`; without a bucket id, the `ChangedFeeds` of the space |
| SUBSCRIPTION | space, bucket id, target's name | `Subscription` |
| TRASH | space, revision | `TrashRow`: what a mutation removed, and whose references still count |
| CHUNK | space, scheme, chunk id | `Chunk` |
| ZERO | space, zero_since, scheme, chunk id | empty: the chunks without references, oldest first |
| STRIPE | space, scheme, chunk id | `Stripe`: an erasure-coded chunk, whose fragments have CHUNK rows |

Rules:
* An object key has 1 to 1,024 bytes of UTF-8 and no U+0000, so the NUL after it sorts before any longer key.
* No row grows with the number of keys.
* A stored value ends with the CRC32C of key and value.
* The **set hash** is the sum, modulo 2**128, of `checksums.row_hash` over all rows except LOCAL ones.
* A change to any of these formats or rules needs a new `SCHEMA`.
"""

import enum
import struct
from collections.abc import Iterator
from typing import ClassVar, Protocol

import msgspec

from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.clock import DATE_RANGES_LEVEL, Clock
from metaraft.protocol.model import Part, Replicated, Scheme, Versioning

SCHEMA = 1
"""The version of the row formats. A database with another version cannot be opened."""

REVISION_MAX = (1 << 64) - 1
DISK_ID_BYTES = 16
CHUNK_ID_BYTES = 32
UPLOAD_ID_BYTES = 16
SCHEME_BYTES = 3


class Kind(enum.IntEnum):
    """The kind of a row, which is the first byte of its key."""

    LOCAL = 0x00
    STATE = 0x01
    SPACE = 0x02
    NAME = 0x03
    BUCKET = 0x04
    DISK = 0x05
    RESULTS = 0x06
    USER = 0x07
    USER_ID = 0x08
    USER_EMAIL = 0x09
    ACCESS_KEY = 0x0A
    USER_KEY = 0x0B
    SETTING = 0x0C
    STEWARDSHIP = 0x0D
    MEMBERSHIP = 0x0E
    UNDER_REPLICATED = 0x0F
    BUCKET_USAGE = 0x10
    OWNER_USAGE = 0x11
    REPAIR = 0x12
    GROUP = 0x13
    ROLE = 0x14
    POLICY = 0x15
    ENTITY_NAME = 0x16
    ACCOUNT = 0x17
    MEMBER = 0x18
    POLICY_USE = 0x19
    INLINE_POLICY = 0x1A
    POLICY_DOCUMENT = 0x1B
    QUOTA = 0x1D
    PROFILE = 0x1F
    VERSION = 0x20
    TRASH = 0x21
    NULL = 0x22
    UPLOAD = 0x23
    PART = 0x24
    PART_CHUNKS = 0x25
    ASSEMBLY = 0x26
    CONVERSION = 0x27
    GIVEN_ID = 0x28
    LIFECYCLE_RULES = 0x2C
    LIFECYCLE_SCAN = 0x2D
    LIFECYCLE_TOTALS = 0x2E
    CHUNK = 0x30
    ZERO = 0x31
    STRIPE = 0x32
    ACCESS_CHANGES = 0x40
    CHANGE = 0x41
    FEED = 0x42
    SUBSCRIPTION = 0x43
    TARGET = 0x44
    REPLICATION = 0x46
    BACKLOG = 0x47
    NAMED_KEY = 0x48
    REWRITE = 0x4C
    REWRITE_PROGRESS = 0x4D
    CLASS = 0x50
    EDGE = 0x58
    STANDBY = 0x59
    TRUST = 0x60
    PAST = 0x68
    PREVIOUS = 0x69
    ENDED = 0x6A
    SNAPSHOT = 0x6B
    LABEL = 0x6C
    KEPT = 0x6D
    TICK = 0x6E
    TIMELINE = 0x6F
    JOB = 0x72
    ENDED_JOB = 0x73
    BACKUP = 0x74
    PAUSE = 0x75
    SHARES = 0x76
    RESERVATIONS = 0x77
    TWIN = 0x7C
    SIGN_OUT = 0x7D
    SLICE_SCAN = 0x7E
    SAVING = 0x80
    INVENTORY = 0x88
    INVENTORY_DUE = 0x89
    REPORT_FILE = 0x8A


class State(msgspec.Struct, array_like=True):
    """The cluster-wide state of the state machine.

    * `turn` is the sequence number of the newest row of command results.
    * `access_revision` rises with each change of access rules. At feature level 1 it is 0, which means unknown.
    * From level 3 on, `clock` is set, and `host_changes` counts the changes of DISK and TRUST rows.
    * From level 5 on, `gained_ms` is the total by which the cluster clock (state time) has advanced more than the
      elapsed time that the leaders measured.
    * From level 7 on, `collected_ms` is the date of the last round of garbage collection.
    * `fenced_by` is the name of the standby that has replaced the cluster (`metaraft.state.standbys`).
    """

    state_time_ms: int = 0
    turn: int = 0
    level: int = 1
    next_bucket_id: int = 1
    buckets: int = 0
    users: int = 0
    access_revision: int = 0
    clock: Clock | None = None
    host_changes: int = 0
    gained_ms: int = 0
    collected_ms: int = 0
    fenced_by: str = ""

    added: ClassVar = {
        "access_revision": 2,
        "clock": 3,
        "host_changes": 3,
        "gained_ms": 5,
        "collected_ms": 7,
        "fenced_by": 7,
    }

    @property
    def results_ms(self) -> int:
        """The current time of the clock by which stored command results expire. This clock runs no faster than the
        timestamps in the log (the state time) or real time."""
        return self.state_time_ms - self.gained_ms

    @property
    def date_ms(self) -> int:
        """The timestamp that objects and other records get if they are written now."""
        return self.state_time_ms if self.clock is None else self.clock.write_timestamp_ms(self.state_time_ms)

    @property
    def passed_ms(self) -> int:
        """The latest time that has verifiably passed. Object lock retention ends by this clock."""
        return self.state_time_ms if self.clock is None else self.clock.trusted_now_ms

    @property
    def expiry_ms(self) -> int:
        """The current time for lifecycle rules, which decides when objects expire or transition."""
        return self.state_time_ms if self.clock is None else self.clock.expiry_clock.trusted_now_ms

    def expiry_time_of(self, date_ms: int) -> int:
        """Return the value that `expiry_ms` had when data with this date was written."""
        return date_ms if self.clock is None else date_ms - self.clock.lead_of_date_ms(date_ms)

    def age_ms(self, date_ms: int) -> int:
        """Return the age to report for data with this date, even if the clock was ahead when it was written."""
        now_ms = self.date_ms
        return max(0, now_ms - date_ms, self.expiry_time_of(now_ms) - self.expiry_time_of(date_ms))

    def date_before(self, age_ms: int) -> int:
        """Return the date below which all data is verifiably older than `age_ms`."""
        if self.clock is None or not self.clock.ranges:
            return self.passed_ms - age_ms
        return self.clock.dates_written_before(self.expiry_ms - age_ms)[0]

    @property
    def restores_end_ms(self) -> int:
        """The time by which the restore of an archived object ends. An early end destroys nothing."""
        return self.date_ms if self.level >= DATE_RANGES_LEVEL else self.passed_ms


class Space(msgspec.Struct, array_like=True):
    revision: int = 0
    horizon: int = 0


class LeaseRow(msgspec.Struct, frozen=True, array_like=True):
    """The steward lease: its holder, and the time of its last renewal on the cluster clock (state time). The epoch is 0
    if there has been no steward yet."""

    epoch: int = 0
    holder: str = ""
    renewed_ms: int = 0


class BucketNameRow(msgspec.Struct, frozen=True, array_like=True):
    """The value of a NAME row: the space (metadata partition) and the id of the bucket that has the name."""

    space: int
    bucket_id: int


class PartRows(msgspec.Struct, frozen=True, array_like=True):
    """A reference to parts of a multipart upload, which are stored in separate rows. `numbers` has the part numbers in
    ascending order, or is None for all parts."""

    upload_id: bytes
    numbers: tuple[int, ...] | None = None


class TrashRow(msgspec.Struct, frozen=True, array_like=True):
    """The data that one mutation removed from a bucket, whose chunk references still have to be released.

    `revision` is the revision of the removed version, or 0 if only parts of an upload were removed.
    """

    bucket_id: int
    key: str
    revision: int
    parts: tuple[Part, ...]
    rows: tuple[PartRows, ...] = ()


class UploadAssembly(msgspec.Struct, frozen=True, array_like=True):
    """The reference count of the parts of a completed multipart upload.

    `count` is the number of versions that reference the parts, and is never 0. The draft of a rewrite has such a row
    too, with a count of 1.

    `revision`, `existed` and `versioning` describe how the first of these versions was created. `bucket_id` is the
    bucket that has all the versions. It is 0 if there is only one version, or if the versions are in several buckets.
    """

    count: int
    revision: int
    existed: bool
    versioning: Versioning
    bucket_id: int = 0

    added: ClassVar = {"bucket_id": 2}


class Conversion(msgspec.Struct, frozen=True, array_like=True):
    """A range [start, stop) of version rows or upload rows that still have to be converted to the scheme of their
    bucket.

    In the first row of the range, the parts up to the number `part` are already converted.
    """

    start: bytes
    stop: bytes
    part: int = 0


class Reader(Protocol):
    """Read access to the rows, for queries. Every value is verified by its CRC, and a mismatch raises Corrupt
    (RowRot)."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of the row with this key, or None."""

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        """Return the key and the value of the first row in the range [start, stop), or None."""

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the rows in the range [start, stop) in key order. Nothing may be written until the iterator is
        dropped."""


class Rows(Reader, Protocol):
    """Read and write access to the rows, for the state machine."""

    def put(self, key: bytes, value: bytes) -> None:
        """Write a row, or overwrite it."""

    def insert(self, key: bytes, value: bytes) -> None:
        """Write a row that is known not to exist."""

    def delete(self, key: bytes) -> None:
        """Delete a row that is known to exist."""


# ---- keys

_SPACE = struct.Struct(">BI")
_BUCKET = struct.Struct(">BIQ")
_REVISION = struct.Struct(">Q")
_NUMBER = struct.Struct(">H")
_RESULTS_KEY_FORMAT = struct.Struct(">BQQ")

APPLIED_KEY = bytes([Kind.LOCAL]) + b"applied"
STATE_KEY = bytes([Kind.STATE])
ACCESS_CHANGES_KEY = bytes([Kind.ACCESS_CHANGES])
LEASE_KEY = bytes([Kind.STEWARDSHIP])
MEMBERSHIP_KEY = bytes([Kind.MEMBERSHIP])
VERSION_HEAD_BYTES = _BUCKET.size
VERSION_TAIL_BYTES = 1 + _REVISION.size


def kind_prefix(kind: Kind) -> bytes:
    """Return the key prefix of all rows of a kind."""
    return bytes([kind])


def space_key(space: int, kind: Kind = Kind.SPACE) -> bytes:
    """Return the row key of a space (metadata partition). With another `kind`, return the key prefix of the space's
    rows of that kind."""
    return _SPACE.pack(kind, space)


def bucket_key(space: int, bucket_id: int, kind: Kind = Kind.BUCKET) -> bytes:
    """Return the row key of a bucket. With another `kind`, return the key or key prefix of the bucket's rows of that
    kind."""
    return _BUCKET.pack(kind, space, bucket_id)


def bucket_name_key(name: str) -> bytes:
    return b"\x03" + name.encode()


def disk_key(disk_id: bytes) -> bytes:
    return b"\x05" + disk_id


def owner_usage_key(space: int, owner: str) -> bytes:
    """Return the key of the row with an owner's usage in a space (metadata partition)."""
    return _SPACE.pack(Kind.OWNER_USAGE, space) + owner.encode()


def bucket_setting_key(space: int, bucket_id: int, name: str) -> bytes:
    return _BUCKET.pack(Kind.SETTING, space, bucket_id) + name.encode()


def user_key(name: str) -> bytes:
    return b"\x07" + name.encode()


def user_id_key(canonical_id: str) -> bytes:
    """Return the key of the row that maps a canonical id to a user name."""
    return b"\x08" + canonical_id.encode()


def user_email_key(email: str) -> bytes:
    """Return the key of the row that maps an email address to a user name."""
    return b"\x09" + email.encode()


def access_key_row_key(access_key: str) -> bytes:
    return b"\x0a" + access_key.encode()


def user_access_keys_prefix(name: str) -> bytes:
    """Return the key prefix of the rows that list a user's access keys."""
    return b"\x0b" + name.encode() + b"\x00"


def versions_prefix(space: int, bucket_id: int, key: bytes) -> bytes:
    """Return the key prefix of the rows of all versions of an object."""
    return _BUCKET.pack(0x20, space, bucket_id) + key + b"\x00"


def version_key(versions: bytes, revision: int) -> bytes:
    """Return the row key of one version of an object. `versions` is the result of `versions_prefix`."""
    return versions + _REVISION.pack(REVISION_MAX - revision)


def object_key_of(row_key: bytes) -> str:
    """Return the object key that is contained in the row key of a version."""
    return row_key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES].decode()


def versions_range_end(versions: bytes) -> bytes:
    """Return the lowest row key that sorts after all versions of an object. `versions` is the result of
    `versions_prefix`."""
    return versions[:-1] + b"\x01"


def null_version_key(space: int, bucket_id: int, key: bytes) -> bytes:
    """Return the key of the row that stores the revision of an object's null version."""
    return _BUCKET.pack(Kind.NULL, space, bucket_id) + key + b"\x00"


def upload_key(space: int, bucket_id: int, key: bytes, upload_id: bytes) -> bytes:
    """Return the row key of a multipart upload in progress."""
    return _BUCKET.pack(Kind.UPLOAD, space, bucket_id) + key + b"\x00" + upload_id


def part_key(space: int, upload_id: bytes, number: int, kind: Kind = Kind.PART) -> bytes:
    """Return the row key of a part of an upload. With the kind PART_CHUNKS, return the row key of the part's chunk
    references."""
    return _SPACE.pack(kind, space) + upload_id + _NUMBER.pack(number)


def upload_assembly_key(space: int, upload_id: bytes) -> bytes:
    return _SPACE.pack(Kind.ASSEMBLY, space) + upload_id


def upload_parts_prefix(space: int, upload_id: bytes) -> bytes:
    """Return the key prefix of all parts of an upload."""
    return _SPACE.pack(Kind.PART, space) + upload_id


def part_number(row_key: bytes) -> int:
    """Return the part number that is contained in the row key of a part."""
    number: int = _NUMBER.unpack(row_key[-_NUMBER.size :])[0]
    return number


def trash_key(space: int, revision: int) -> bytes:
    """Return the key of the trash row of the mutation with this revision."""
    return _BUCKET.pack(Kind.TRASH, space, revision)


def conversion_key(space: int, bucket_id: int, number: int) -> bytes:
    """Return the row key of a pending conversion in a bucket. Conversions with low numbers sort first."""
    return bucket_key(space, bucket_id, Kind.CONVERSION) + _REVISION.pack(number)


def bucket_key_of_conversion(row_key: bytes) -> bytes:
    """Return the row key of the bucket that a conversion belongs to, given the conversion's row key."""
    return bytes([Kind.BUCKET]) + row_key[1:VERSION_HEAD_BYTES]


def scheme_bytes(scheme: Scheme) -> bytes:
    """Encode a redundancy scheme as `SCHEME_BYTES` bytes, for use in a row key. The upper six bits of the first byte
    are the disk pool."""
    if isinstance(scheme, Replicated):
        return bytes((scheme.pool << 2 | 1, scheme.n, 0))
    return bytes((scheme.pool << 2 | 2, scheme.k, scheme.m))


def chunk_key(space: int, scheme: bytes, chunk_id: bytes) -> bytes:
    """Return the row key of a chunk. `scheme` is the result of `scheme_bytes`."""
    return _SPACE.pack(Kind.CHUNK, space) + scheme + chunk_id


def stripe_key(space: int, scheme: bytes, chunk_id: bytes) -> bytes:
    """Return the row key of the stripe of an erasure-coded chunk. `scheme` is the result of `scheme_bytes`."""
    return _SPACE.pack(Kind.STRIPE, space) + scheme + chunk_id


def unreferenced_chunk_key(space: int, zero_since: int, scheme: bytes, chunk_id: bytes) -> bytes:
    """Return the key of the ZERO row, which records that a chunk has had no references since the revision
    `zero_since`."""
    return _BUCKET.pack(Kind.ZERO, space, zero_since) + scheme + chunk_id


def command_results_key(expiry_minute: int, turn: int) -> bytes:
    """Return the key of a row of command results. `turn` is the row's sequence number."""
    return _RESULTS_KEY_FORMAT.pack(Kind.RESULTS, expiry_minute, turn)


def prefix_range_end(start: bytes) -> bytes:
    """Return the lowest key that sorts after all keys with the prefix `start`."""
    stripped = start.rstrip(b"\xff")
    assert stripped, "keys start with a kind, and no kind is 0xff"
    return b"%b%c" % (stripped[:-1], stripped[-1] + 1)


def invalid_object_key_reason(key: str, encoded: bytes) -> str | None:
    """Return the reason why `key` is not a valid object key, or None if it is valid. `encoded` is the key in UTF-8."""
    if not 0 < len(encoded) <= KEY_BYTES_MAX:
        return f"a key has 1 to {KEY_BYTES_MAX} bytes of UTF-8, this one {len(encoded)}"
    if "\x00" in key:
        return f"a key must not contain U+0000; this one does at {key.index(chr(0))}"
    return None
