"""Rows have the bytes that earlier releases wrote, and no added field is lost."""

from random import Random
from typing import Any, ClassVar

import msgspec
import pytest
from msgspec.msgpack import decode, encode
from msgspec.structs import astuple

from metaraft.protocol.bucket_snapshots import Snapshot
from metaraft.protocol.commands.backups import BackupProgress, BackupRecord, BackupRun
from metaraft.protocol.commands.edges import Edge
from metaraft.protocol.feed import Change, ChangedFeeds, Feed, Subscription
from metaraft.protocol.iam.model import AccessKey, Group, InstanceProfile, ManagedPolicy, Role, User
from metaraft.protocol.jobs import BucketJob, Counts, JobDone
from metaraft.protocol.model import (
    AssembledBody,
    Bucket,
    Chunk,
    ChunkRef,
    DefinedClass,
    Disk,
    ErasureCoded,
    Inline,
    PartHead,
    Parts,
    RepairProgress,
    Replicated,
    StorageClass,
    Stripe,
    UnderReplicated,
    Upload,
    Usage,
    Version,
)
from metaraft.protocol.queries.lifecycle import LifecycleScan, LifecycleTotals
from metaraft.protocol.quotas import Quota
from metaraft.protocol.replication import AncestorCluster, BacklogEntry, Difference, Link, ReplicationRuleSet
from metaraft.protocol.results import (
    BucketDone,
    Failed,
    GarbageChunk,
    GarbageMarked,
    ObjectDone,
    ObjectsDeleted,
    Result,
    TransactionDone,
    UploadDone,
)
from metaraft.protocol.rewrites import QueuedRewrite, RewriteProgress, StorageGoal
from metaraft.protocol.scans import ScanTally, SliceScan
from metaraft.protocol.targets import Target
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.rows.access import AccountCounts
from metaraft.rows.bucket_snapshots.timeline import Timeline
from metaraft.rows.bucket_snapshots.versions import HeadRevisions, PreviousAttributes
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import BucketNameRow, Conversion, LeaseRow, Space, State, TrashRow, UploadAssembly
from metaraft.rows.slices import StewardShares
from tests.metaraft.structs import drawn, structs_in

STORED = (
    *(BackupRecord, Change, Edge, Feed, ChangedFeeds, Subscription),
    *(Link, ReplicationRuleSet, BacklogEntry, AncestorCluster, Difference),
    *(QueuedRewrite, RewriteProgress, StewardShares, SliceScan),
    *(PreviousAttributes, HeadRevisions, Snapshot, Timeline),
    *(State, Space, BucketNameRow, Bucket, Disk, Result, LeaseRow, Membership, UnderReplicated, RepairProgress, Usage),
    *(User, AccessKey, Group, Role, ManagedPolicy, InstanceProfile, AccountCounts, str, int),
    *(Version, Upload, PartHead, tuple[ChunkRef, ...], UploadAssembly, Conversion, TrashRow, Chunk, Target, Quota),
    DefinedClass,
    *(LifecycleScan, LifecycleTotals, Stripe),
)
"""The types of the values of all rows."""

FIRST_FIELDS = """
AccessKey=4 AccountCounts=4 AncestorCluster=2 AssembledBody=2 BacklogEntry=8 BackupProgress=4 BackupRecord=7
BackupRun=10 BackupSchedule=2 Bucket=7 BucketDone=1 BucketEncryption=4 BucketJob=16 BucketLock=1 BucketNameRow=2
Change=17 ChangeOrigin=5 ChangedFeeds=4 Checksum=2 Chunk=5 ChunkRef=4 ChunksConverted=2 Clock=2 Compression=3
Conversion=3 Counts=8 DefaultRetention=3 DefinedClass=4 DeleteMarker=0 DeletionDone=4 Delivery=4 Difference=4 Disk=5
DateRange=5 Done=1 Edge=5 EdgeReport=9 Encryption=7 ErasureCoded=2 ExpiriesApplied=3 Failed=3 Feed=13 FeedGap=4 Frames=2
GarbageChunk=3 GarbageDropped=1 GarbageMarked=3 Grant=2 Group=6 HeadRevisions=2 HeldShare=3 HistoryEra=2 Inline=1
InstanceProfile=7 JobDone=1 JobScope=8 JobStarter=3 KeyErased=2 KeyUse=3 LeaseGranted=1 LeaseRow=3 LifecycleScan=7
LifecycleTotals=5 Link=14 Lock=2 ManagedPolicy=13 Membership=2 ObjectDone=9 ObjectRestored=2 ObjectsDeleted=3 Part=5
PartDone=3 PartHead=8 PartRows=2 Parts=1 Point=3 PolicyVersion=2 PreviousAttributes=3 QueuedRewrite=4 Quota=4 Rates=2
ReferencesReleased=2 RepairProgress=13 RepairScan=7 Replicated=1 ReplicationRoute=8 ReplicationRuleSet=3 Retention=2
RewriteDraft=5 RewriteProgress=8 Role=11 ScanTally=16 Schedule=2 ScheduleState=3 Share=2 ShareGranted=3 Skip=3
SliceScan=4 SlotAssignment=4 Snapshot=5 SnapshotAdded=1 Space=2 State=6 StewardShares=2 StorageClass=3 StorageGoal=2
Stripe=3 Subscriber=3 Subscription=7 SubscriptionProgress=7 Target=13 TimeReserved=1 Timeline=7 TransactionDone=4
TrashRow=5 TrimDone=1 UnderReplicated=4 Upload=10 UploadAssembly=4 UploadDone=1 Usage=2 User=5 Verification=12
VerificationCursor=3 Version=12 VersionOrigin=3 VersionReplication=2 WrappedKey=4
"""
"""How many fields each stored struct had when it was first released."""


def released_fields(value: Any) -> tuple[Any, ...]:
    """The values of the fields that bb3c8c7 knows."""
    later = sum(level > 2 for level in getattr(value, "added", {}).values())
    return tuple(map(without_pools, astuple(value)[: len(value.__struct_fields__) - later]))


def without_pools(value: Any) -> Any:
    """A value in which schemes have the fields that bb3c8c7 knows."""
    match value:
        case Replicated(n):
            return ["copies", n]
        case ErasureCoded(k, m):
            return ["coded", k, m]
        case StorageGoal() | BackupProgress():
            return released_fields(value)
        case (
            QueuedRewrite()
            | StorageClass()
            | DefinedClass()
            | GarbageChunk()
            | SliceScan()
            | BackupRecord()
            | BackupRun()
        ):
            return [*map(without_pools, astuple(value))]
        case ScanTally():
            names = {spare: [[*map(without_pools, one)] for one in some] for spare, some in value.names.items()}
            return released_fields(msgspec.structs.replace(value, names=names))
        case GarbageMarked():
            return msgspec.structs.replace(value, chunks=[*map(without_pools, value.chunks)])
    return value


def encoded_by_bb3c8c7(value: Any) -> bytes:
    """The encoders that this release had for each struct."""
    match value:
        case QueuedRewrite() | DefinedClass() | GarbageMarked() | SliceScan() | BackupRecord():
            return encode(without_pools(value))
        case Bucket():
            return encode(released_fields(value)[: None if value.region else -1])
        case Disk():
            used = 8 if value.seat else 7 if value.down_since_ms is not None else 6 if value.address else 5
            return encode(astuple(value)[:used])
        case State():
            return encode(released_fields(value)[: None if value.access_revision else -1])
        case Version():
            fields = (*released_fields(value)[:5], msgspec.Raw(encoded_by_bb3c8c7(value.body)), *astuple(value)[6:13])
            return encode(fields[: None if value.acl is not None else -1])
        case Inline(data):
            return encode(["inline", data])
        case Parts(parts):
            return encode(["parts", [*map(released_fields, parts)]])
        case AssembledBody():
            return encode(["assembled", *released_fields(value)])
        case TrashRow():
            return encode([*astuple(value)[:3], [*map(released_fields, value.parts)], value.rows])
        case Upload():
            return encode(released_fields(value)[: None if value.acl is not None else -1])
        case PartHead() | SlotAssignment() | Chunk() | AccountCounts() | RepairProgress() | Target() | LifecycleScan():
            return encode(released_fields(value))
        case Membership(assignments, index):
            return encode([{slot: released_fields(one) for slot, one in assignments.items()}, index])
        case Change():
            return encode([*astuple(value)[:10], released_fields(value.origin), *released_fields(value)[11:]])
        case Link() | RewriteProgress() | BacklogEntry():
            return encode(released_fields(value))
        case ReplicationRuleSet(document, targets, routes):
            return encode([document, targets, [*map(released_fields, routes)]])
        case UploadAssembly():
            return encode(released_fields(value)[: None if value.bucket_id else -1])
        case User() | AccessKey():
            least, empty = (5, User("", "", "", "")) if isinstance(value, User) else (4, AccessKey("", "", b""))
            fields, defaults = astuple(value), astuple(empty)
            used = len(fields)
            while used > least and fields[used - 1] == defaults[used - 1]:
                used -= 1
            return encode(fields[:used])
        case ObjectDone():
            released = zip(value.__struct_fields__, released_fields(value), strict=False)
            return encode({"type": "object_done", **dict(released)})
        case PreviousAttributes(tags, acl, lock) if lock and lock.retention:
            return encode([tags, acl, [released_fields(lock.retention), lock.hold]])
        case Counts():
            return encode(dict(zip(value.__struct_fields__[:8], astuple(value), strict=False)))
        case BucketJob():
            return encode([*astuple(value)[:12], msgspec.Raw(encoded_by_bb3c8c7(value.counts)), *astuple(value)[13:16]])
        case JobDone(job):
            return encode({"type": "job_done", "job": msgspec.Raw(encoded_by_bb3c8c7(job))})
        case TransactionDone():
            return encode(msgspec.structs.replace(value, results=[*map(msgspec.Raw, map(encode_row, value.results))]))
        case ObjectsDeleted():
            refused = {number: msgspec.Raw(encoded_by_bb3c8c7(one)) for number, one in value.refused.items()}
            done = {number: released_fields(one) for number, one in value.done.items()}
            return encode(msgspec.structs.replace(value, done=done, refused=refused))
        case Failed(kind, code, message):
            return encode({"type": "failed", "kind": kind, "code": code, "message": message})
        case BucketDone(bucket):
            return encode({"type": "bucket_done", "bucket": msgspec.Raw(encoded_by_bb3c8c7(bucket))})
        case UploadDone(upload):
            return encode({"type": "upload_done", "upload": msgspec.Raw(encoded_by_bb3c8c7(upload))})
        case _:
            return encode(value)


@pytest.mark.parametrize("kind", STORED, ids=lambda kind: kind.__name__)
@pytest.mark.slow
def test_random_rows_have_the_bytes_of_the_last_release_and_decode_to_themselves(kind: Any) -> None:
    draw, decoder = Random(kind.__name__), msgspec.msgpack.Decoder(kind)
    for _ in range(300):
        released, value = drawn(kind, draw, level=2), drawn(kind, draw)
        assert encode_row(released) == encoded_by_bb3c8c7(released), released
        assert decoder.decode(encode_row(value)) == value


def test_each_later_field_of_a_stored_struct_is_declared_as_added() -> None:
    first = {name: int(count) for name, count in (entry.split("=") for entry in FIRST_FIELDS.split())}
    stored = set().union(*map(structs_in, STORED))
    assert {kind.__name__ for kind in stored} == first.keys()
    for kind in stored:
        assert list(getattr(kind, "added", ())) == list(kind.__struct_fields__[first[kind.__name__] :]), kind


class LaterVersion(Version, frozen=True):
    """A version as a later release may define it."""

    retain_until_ms: int = 0
    colour: str = "red"

    added: ClassVar = Version.added | {"retain_until_ms": 3, "colour": 4}


def test_a_field_that_is_added_after_the_acl_is_stored_only_when_it_is_used() -> None:
    draw = Random(1)
    for _ in range(300):
        later = drawn(LaterVersion, draw)
        assert decode(encode_row(later), type=LaterVersion) == later
        old = astuple(drawn(Version, draw, level=2))
        assert encode_row(LaterVersion(*old)) == encoded_by_bb3c8c7(Version(*old))
    retained = LaterVersion(1, 2, 0, "etag", "text/plain", Inline(b""), retain_until_ms=7)
    assert decode(encode_row(retained))[-2:] == [0, 7]


class Piece(msgspec.Struct, array_like=True):
    size: int
    key: bytes = b""

    added: ClassVar = {"key": 3}


class Pieces(msgspec.Struct, array_like=True, tag="pieces"):
    pieces: tuple[Piece, ...]


class Stored(msgspec.Struct, tag="stored"):
    body: Inline | Pieces
    named: dict[str, Piece] = msgspec.field(name="by_name")
    note: str = ""

    added: ClassVar = {"note": 3}


def test_unused_added_fields_are_left_out_at_any_depth() -> None:
    pieces = (Piece(1), Piece(2, b"k"))
    assert encode_row(pieces) == encode([[1], [2, b"k"]])
    expected = {"type": "stored", "body": ["pieces", [[1], [2, b"k"]]], "by_name": {"a": [3]}}
    assert encode_row(Stored(Pieces(pieces), {"a": Piece(3)})) == encode(expected)
    draw = Random(1)
    for _ in range(300):
        value = drawn(Stored, draw)
        assert decode(encode_row(value), type=Stored) == value
