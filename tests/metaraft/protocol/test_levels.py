"""The version that each command needs, and a check that no field was added without one."""

import re
import typing
from random import Random
from typing import Any, ClassVar

import msgspec
import pytest

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.backups import BackupRecord
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.commands.disks import RegisterDisk, ReplaceDisk
from metaraft.protocol.commands.objects import CopyObject, PutObject, SetAcl
from metaraft.protocol.commands.steward import RecordUnderReplicated, RenewShare, ReportRepair, ResumeCluster, Touch
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart, CreateUpload, PutPart
from metaraft.protocol.iam.commands import (
    AccessCommand,
    AddAccessKey,
    AddUser,
    CreateProfile,
    JoinAccount,
    RemoveAccessKey,
    RemoveUser,
    SetProfileRole,
)
from metaraft.protocol.iam.model import (
    AccessKey,
    Entity,
    Grant,
    Group,
    KeyUse,
    ManagedPolicy,
    PolicyVersion,
    Role,
    User,
)
from metaraft.protocol.levels import required_feature_level
from metaraft.protocol.model import Checksum, Disk, ErasureCoded, Inline, Part, Parts, RepairProgress, Replicated
from metaraft.protocol.replication import ReplicationRoute
from metaraft.protocol.targets import Target
from metaraft.rows.encoding import encode_row
from tests.metaraft.metadata import put
from tests.metaraft.structs import drawn, structs_in

FIELDS_OF_1 = """
AbortUpload bucket key upload_id made_before_ms epoch
AccessKey access_key user sealed_secret created_ms
Ack disk_id seen
AcquireLease holder epoch
AddAccessKey key
AddHolders scheme chunks
AddUser user key
AssembledBody upload_id parts
Checksum value type
ChunkRef chunk_id offset length stored
CompleteUpload bucket key upload_id generation parts etag checksums condition
Condition if_match if_none_match if_modified_since_ms if_unmodified_since_ms if_made_ms if_size
CopyObject source_bucket source_key bucket key owner source_condition condition replace source_which source_revision replace_tags checksums
CopyPart bucket key upload_id number etag md5 checksums source_bucket source_key source_revision start stop source_which
CreateBucket name owner scheme
CreateUpload bucket key nonce content_type headers user_metadata tags checksum owner
DeleteBucket name
DeleteMarker
DeleteObject bucket key condition which owner
Disk disk_id node zone weight state
DropHolder scheme chunk_id disk_id horizon epoch
ErasureCoded k m
Inline data
MarkGarbage horizon limit after epoch
Part size md5 chunks scheme checksums
Parts parts
PutObject bucket bucket_id key size etag content_type body chunks headers user_metadata checksums owner condition tags
PutPart bucket bucket_id key upload_id number etag part chunks
RaiseLevel level
RegisterDisk disk
ReleaseChunkReferences limit epoch
RemoveAccessKey access_key
RemoveUser name
Replicated n
SetBucketSetting bucket name value
SetTags bucket key tags which
SetVersioning bucket versioning
StoredChunk chunk_id size acks
Touch padding
User name canonical_id display_name email created_ms
VersionSelector revision
"""  # noqa: E501 - a struct a line
"""All structs in commands, with their fields in version 1."""

FIELD_NAMES_OF_1 = {name: fields for name, *fields in map(str.split, FIELDS_OF_1.strip().splitlines())}

ACCESS_COMMANDS = set(typing.get_args(AccessCommand.__value__)) - {AddUser, RemoveUser, AddAccessKey, RemoveAccessKey}
ACCESS_COMMANDS -= {CreateProfile, SetProfileRole, JoinAccount}

FIELDS_OF_2 = {
    "CreateBucket": ["region"],
    "DeleteBucket": ["with_uploads"],
    "ReplaceDisk": ["disk_id", "disk", "others"],
    "RecordUnderReplicated": ["revision", "chunks", "lost", "epoch"],
    "ChangeDisk": ["disk_id", "weight", "zone", "state"],
    "RemoveDisk": ["disk_id", "others", "restore", "active"],
    "RecordDiskDown": ["disk_id", "since_ms", "epoch"],
    "ReportRepair": ["progress", "epoch"],
    "RepairProgress": [*RepairProgress.__struct_fields__[:13]],
    "DropSurplusReplicas": ["scheme", "replicas", "epoch"],
    "SetScheme": ["bucket", "scheme"],
    "ConvertChunks": ["limit", "epoch"],
    "SurplusReplica": ["chunk_id", "disk_id", "kept"],
    "Disk": ["address", "down_since_ms", "seat"],
    "PutObject": ["acl"],
    "CopyObject": ["acl"],
    "CreateUpload": ["acl"],
    "AddAccessKey": ["account"],
    "User": ["account", "path", "attached", "groups", "boundary", "tags"],
    "AccessKey": ["active", "expires_ms", "description", "policy", "used"],
    **{kind.__name__: [*kind.__struct_fields__] for kind in (*ACCESS_COMMANDS, SetAcl)},
    **{kind.__name__: [*kind.__struct_fields__] for kind in (Entity, Grant, Group, KeyUse, ManagedPolicy)},
    **{kind.__name__: [*kind.__struct_fields__] for kind in (PolicyVersion, Role)},
    "ChangeAccessKey": ["access_key", "active", "expires_ms", "description", "policy"],
}

FIELDS_OF_3 = {
    "DeleteObjects": ["bucket", "deletions", "owner"],
    "Deletion": ["key", "condition", "which", "checks_access", "access", "bypass"],
    "Transact": ["operations", "copies", "request"],
    "CheckObject": ["bucket", "key", "condition", "which", "revision", "tags"],
    "RenameObject": ["bucket", "source_key", "key", "source_condition", "condition", "source_revision", "owner"],
    "SetTags": ["condition"],
    "RepairProgress": ["crowded", "fragile"],
    "CreateBucket": ["settings", "lock", "encryption"],
    "CreateUpload": ["initiator", "lock", "encryption", "origin", "storage_class"],
    "PutObject": ["lock", "encryption", "origin", "storage_class"],
    "CopyObject": ["lock", "encryption", "storage_class"],
    "AddClass": ["name", "scheme", "disk_ids", "archive"],
    "SetClassDisks": ["name", "disk_ids"],
    "RemoveClass": ["name"],
    "Disk": ["pool"],
    "Replicated": ["pool"],
    "ErasureCoded": ["pool"],
    "CompleteUpload": ["list_tag", "sealed_checksums"],
    "Part": ["seal"],
    "Inline": ["seal"],
    "StoredChunk": ["fragments"],
    "StoredFragment": ["fragment_id", "size", "acks"],
    "Encryption": ["mode", "key", "context", "bucket_key", "list_tag", "checksums", "list_key"],
    "WrappedKey": ["sealed", "name", "key_id", "version"],
    "BucketEncryption": ["mode", "key", "bucket_key", "blocks_customer_keys"],
    "SetBucketEncryption": ["bucket", "encryption"],
    "DeleteObject": ["bypass", "origin"],
    "AddEdge": ["name", "digest"],
    "RemoveEdge": ["name"],
    "ReportEdge": ["name", "report"],
    "EdgeReport": [
        *("up_s", "hits", "misses", "local", "served_bytes", "fetched_bytes", "cached_bytes", "size_bytes"),
        "address",
    ],
    "SetCaching": ["bucket", "cache_control", "edge_responses"],
    "SwitchFeed": ["bucket", "on"],
    "SetSubscriptions": ["bucket", "subscribers", "replaces"],
    "Subscriber": ["name", "config", "blocks"],
    "SubscriptionId": ["bucket_id", "name"],
    "RemoveSubscription": ["subscription"],
    "ReplayChanges": ["subscription", "after"],
    "SkipChanges": ["subscription", "through"],
    "ReportProgress": ["subscription", "generation", "progress", "past_gap", "epoch"],
    "SubscriptionProgress": ["cursor", "ahead", "delivered", "failures", "failing", "error", "error_ms"],
    "TrimFeed": ["bucket_id", "retention_ms", "offset_min", "epoch"],
    "StartJob": ["scope", "starter", "new_bucket"],
    "AdvanceJob": [
        "job_id",
        "is_checking",
        "after",
        "until",
        "steps",
        "owner",
        "skipped",
        "unchanged",
        "kept",
        "epoch",
    ],
    "SetJobState": ["job_id", "state", "error", "epoch"],
    "RenamePrefix": ["scope", "starter", "steps", "owner"],
    "JobScope": ["kind", "bucket", "point", "prefix", "to_bucket", "to_prefix", "keeps_new", "overwrites"],
    "Point": ["revision", "label", "time_ms"],
    "JobStarter": ["name", "identity", "actor"],
    "JobStep": ["key", "source", "target"],
    "Skip": ["key", "code", "message"],
    "AddSnapshot": ["bucket", "label"],
    "RemoveSnapshot": ["bucket", "label"],
    "SetHistory": ["bucket", "history_ms"],
    "SetSchedules": ["bucket", "schedules"],
    "Schedule": ["every_ms", "keep"],
    "EraseKey": ["bucket", "key", "revision"],
    "MaintainSnapshots": ["bucket", "epoch"],
    "SetBucketLock": ["bucket", "lock"],
    "SetRetention": ["bucket", "key", "retention", "which", "bypass"],
    "SetLegalHold": ["bucket", "key", "hold", "which"],
    "BucketLock": ["default"],
    "DefaultRetention": ["mode", "days", "years"],
    "Lock": ["retention", "hold"],
    "Retention": ["mode", "until_ms"],
    "SetBucketSetting": ["replaces"],
    "EncryptExisting": ["bucket"],
    "StagePart": [
        *("bucket", "key", "revision", "attempt", "number", "scheme", "start", "references", "chunks"),
        *("seal", "encryption", "epoch"),
    ],
    "Rewrite": ["bucket", "key", "revision", "attempt", "encryption", "inline", "epoch"],
    "RecordRewriteError": ["bucket", "key", "revision", "code", "message", "epoch"],
    "CreateProfile": ["profile"],
    "JoinAccount": ["name", "account", "canonical_id"],
    "SetProfileRole": ["profile", "role", "member"],
    "InstanceProfile": ["profile_id", "account", "name", "path", "created_ms", "role", "tags"],
    "AddNamedKey": ["name", "key_id", "version", "vault", "users"],
    "ChangeNamedKey": ["name", "enabled", "users", "vault"],
    "RotateNamedKey": ["name", "key_id", "version"],
    "ResealNamedKey": ["old", "new"],
    "RemoveNamedKey": ["name", "in_use"],
    "RewrapKeys": ["rewraps", "epoch"],
    "Rewrap": ["row", "old", "new"],
    "SetObjectKey": ["bucket", "key", "old", "new", "bucket_key", "which"],
    "NamedKey": ["name", "key_id", "versions", "vault", "users", "enabled", "created_ms", "rotated_ms"],
    "KeyVersion": ["number", "sealed"],
    "VaultKey": ["url", "mount", "key", "namespace", "sealed"],
    "SetQuota": ["kind", "name", "bytes_max", "objects_max"],
    "SetTarget": ["target"],
    "RemoveTarget": ["name"],
    "SetRegistry": ["register"],
    "Registry": ["cluster_id", "revision", "enforced", "entries", "sponsor", "signature"],
    "KeyEntry": ["key", "host", "revision", "sponsor", "signature", "revoked"],
    "NodeKey": ["name", "role", "public"],
    "SetSharedFiles": ["files"],
    "SharedFiles": ["revision", "versions", "sealed", "wrapped"],
    "SetHostState": ["state"],
    "HostState": ["recipient", "versions", "differing", "problem", "needs_restart", "foreign_keys"],
    "SetReplication": ["bucket", "rules", "replaces"],
    "ReplicationRuleSet": ["document", "targets", "routes"],
    "ReplicationRoute": [*ReplicationRoute.__struct_fields__[:8]],
    "AdvanceLink": ["link", "epoch"],
    "RecordDelivery": ["key", "revision", "turn", "delivery", "error", "epoch"],
    "Delivery": ["link", "state", "version_id", "upload_id"],
    "RecordLinkError": ["link", "error", "epoch"],
    "RequeueKey": ["link", "key"],
    "VersionOrigin": ["source", "revision", "order_ms"],
    "Target": [*Target.__struct_fields__[:13]],
    "ConfirmClock": ["wall_ms"],
    "SetLifecycle": ["bucket", "rules", "replaces", "classes"],
    "RestoreObject": ["bucket", "key", "days", "day_ms", "which"],
    "ApplyExpiries": ["bucket", "lifecycle", "expiries", "step", "epoch"],
    "Expiry": ["action", "key", "due_ms", "revision", "tags", "successor", "newer", "upload_id", "storage_class"],
    "ScanStep": ["began_ms", "rows", "cursor", "locked"],
    "AbortUpload": ["lifecycle"],
}

FIELDS_OF_4 = {
    "ReplicationRoute": ["withholds"],
    "SetInventory": ["bucket", "name", "definition"],
    "InventoryDefinition": ["configuration", "starter", "every_days"],
    "StartInventoryReport": ["bucket", "name", "if_due", "epoch"],
    "AdvanceInventoryReport": ["bucket", "name", "revision", "after", "until", "file", "epoch"],
    "ReportFile": ["md5", "size", "objects"],
    "FinishInventoryReport": ["bucket", "name", "revision", "manifest", "epoch"],
    "FailInventoryReport": ["bucket", "name", "revision", "error", "is_final", "epoch"],
    "SetRateLimits": ["kind", "name", "requests_per_s", "bytes_per_s"],
    "Rates": ["requests_per_s", "bytes_per_s"],
    "User": ["rates"],
    "SetCompression": ["bucket", "compression"],
    "Compression": ["plain", "encrypted", "existing"],
    "Frames": ["content_bytes", "ends"],
    "CreateBucket": ["compression"],
    "Part": ["compressed"],
    "AssembledBody": ["compressed", "saved_bytes"],
    "StagePart": ["compress", "decompress", "offset"],
    "Delivery": ["origin", "purpose"],
    "RecordDelivery": ["is_missing"],
    "SetTags": ["sender_version"],
    "SetRetention": ["sender_version"],
    "SetLegalHold": ["sender_version"],
    "RecordDeliveries": ["notes", "epoch"],
    "RenewShare": ["holder", "lease_epoch", "epoch", "is_working"],
    "ReserveRateLimitTime": ["rate", "span_ms", "epoch"],
    "ReportSlices": ["slices", "epoch"],
    "RepairProgress": ["scan", "unanswered"],
    "RepairScan": ["step", "chunks", "places_all", "spare_max", "after_second_failure", "number", "failures"],
    "SliceScan": ["number", "scan", "cursor", "tally"],
    "ScanTally": [
        *("chunks", "made", "made_bytes", "by_spare", "names", "lost", "missing", "missing_bytes", "moving"),
        *("moving_bytes", "surplus", "unanswered", "crowded", "fragile", "garbage_bytes", "draining"),
    ],
    "RequestLinkCheck": ["bucket"],
    "RecordLinkChecked": ["link", "asked", "has_lost", "epoch", "still_fails"],
    "VerifyLinks": ["bucket", "target", "reads", "repairs", "overwrites", "cancels"],
    "RecordVerificationStep": [
        "link",
        "turn",
        "position",
        "checked",
        "checked_bytes",
        "differences",
        "repairs",
        "unsendable",
        "epoch",
    ],
    "VerificationCursor": ["side", "after", "revision"],
    "Difference": ["kind", "key", "version_id", "detail"],
    "ReplicaRepair": ["key", "revision", "replica_id"],
    "DropGarbage": ["horizon", "chunks", "epoch"],
    "GarbageChunk": ["scheme", "chunk_id", "holders"],
    "SignOut": ["owner", "session", "expires_s"],
    "ChangeAccessKey": ["sealed_secret"],
    "Target": ["virtual_host", "losses", "format"],
    "StartBackup": ["destination", "host", "full", "scheduled"],
    "ReportBackup": ["destination", "revision", "progress", "ended", "code", "message"],
    "BackupProgress": ["done_bytes", "total_bytes", "sent_bytes", "lost_chunks"],
    "SetBackupSchedule": ["destination", "schedule"],
    "BackupSchedule": ["every_s", "keep"],
    "RecordBackupCleanupError": ["destination", "message"],
    "RenameZone": ["zone", "name"],
    "ForgetBackup": ["destination"],
    "ResumeCluster": [],
}

FIELDS_OF_5 = {
    "RenewShare": ["rest_ms"],
    "ChangeAccessKey": ["external"],
    "AccessKey": ["external"],
    "Disk": ["capacity", "drive"],
    "ChangeDisk": ["capacity", "drive"],
    "OriginalAttributes": ["version_id", "created_ms", "etag", "is_sent_again"],
    "PutObject": ["original"],
    "BackupProgress": ["repaired_files", "damaged_runs"],
    "DeleteObject": ["original"],
    "CompleteUpload": ["original"],
    "Delivery": ["revision"],
}

FIELDS_OF_6 = {
    "ScanStep": ["ranges"],
    "ApplyExpiries": ["range_number"],
    "RepairScan": ["disks"],
    "RepairProgress": ["count_ms"],
}

FIELDS_OF_7 = {
    "Retention": ["running_until_ms", "dated_ms"],
    "MarkGarbage": ["kept", "ignores_standbys"],
    "SetScheme": ["restarts"],
    "RepairScan": ["outages"],
    "RepairProgress": ["tolerated"],
    "ScanTally": ["tolerant"],
    "AddStandby": ["name", "digest", "bytes_per_s"],
    "EnrollStandby": ["name", "token_digest", "digest", "recipient"],
    "LimitStandby": ["name", "bytes_per_s"],
    "RemoveStandby": ["name", "unfences"],
    "ReportStandby": ["name", "report"],
    "StandbyReport": [
        "index",
        "revision",
        "complete_ms",
        "behind_bytes",
        "is_copying",
        "missing_chunks",
        "problem",
        "level",
    ],
    "FenceCluster": ["name"],
}

FIELDS_OF_8 = {
    "FenceCluster": ["handover"],
    "LiftFence": ["name", "handover"],
}

CRC, NEW = {"CRC32": Checksum(b"1234")}, {"XXHASH64": Checksum(b"12345678")}

UPLOAD = b"u" * 16


def part(checksums: dict[Any, Checksum]) -> Part:
    """A part with these checksums."""
    return Part(1, b"m" * 16, (), Replicated(3), checksums)


def commands_with(checksums: dict[Any, Checksum]) -> dict[str, Command]:
    """Each command that can have checksums, with these."""
    (algorithm,) = checksums
    small = put("k")
    return {
        "PutObject": msgspec.structs.replace(small, checksums=checksums),
        "PutObject, in a part": msgspec.structs.replace(small, body=Parts((part(CRC), part(checksums)))),
        "CopyObject": CopyObject("b", "k", "b", "k", checksums=checksums),
        "CreateUpload": CreateUpload("b", "k", b"nonce123", "t/p", checksum=(algorithm, "FULL_OBJECT")),
        "PutPart": PutPart("b", 1, "k", UPLOAD, 1, "e", part(checksums)),
        "CopyPart": CopyPart("b", "k", UPLOAD, 1, "e", b"m" * 16, checksums, "b", "k", 1, 0, 1),
        "CompleteUpload": CompleteUpload("b", "k", UPLOAD, 1, (1,), "e", checksums),
    }


@pytest.mark.parametrize("name", commands_with(CRC))
def test_a_checksum_of_a_new_algorithm_needs_version_2(name: str) -> None:
    assert required_feature_level(commands_with(CRC)[name]) == 1
    assert required_feature_level(commands_with(NEW)[name]) == 2


def test_a_target_for_redis_needs_level_5() -> None:
    assert [required_feature_level(SetTarget(Target("redis", kind, ""))) for kind in ("nats", "redis")] == [3, 5]


def test_only_additions_need_version_2() -> None:
    assert required_feature_level(Touch()) == 1
    assert required_feature_level(CreateUpload("b", "k", b"nonce123", "t/p")) == 1
    assert required_feature_level(CreateBucket("b", "o", Replicated(3))) == 1
    assert required_feature_level(CreateBucket("b", "o", Replicated(3), region="eu-west-1")) == 2
    assert required_feature_level(DeleteBucket("b")) == 1
    assert required_feature_level(DeleteBucket("b", with_uploads=True)) == 2
    assert required_feature_level(ReplaceDisk(b"a" * 16, Disk(b"b" * 16, "n", "z", 1), ())) == 2
    assert required_feature_level(RecordUnderReplicated(1, 0, 0)) == 2
    assert required_feature_level(RegisterDisk(Disk(b"b" * 16, "n", "z", 1))) == 1
    assert required_feature_level(RegisterDisk(Disk(b"b" * 16, "n", "z", 1, address="tcp:h:1"))) == 2
    assert required_feature_level(msgspec.structs.replace(put("k"), acl=())) == 2


def test_additions_to_users_and_keys_need_version_2() -> None:
    user, key = User("ann", "1", "", ""), AccessKey("AK", "ann", b"sealed")
    assert required_feature_level(AddUser(user, key)) == required_feature_level(AddAccessKey(key)) == 1
    assert required_feature_level(AddUser(msgspec.structs.replace(user, account="2"), key)) == 2
    assert required_feature_level(AddUser(msgspec.structs.replace(user, tags={"a": "b"}), key)) == 2
    inactive = msgspec.structs.replace(key, active=False)
    assert required_feature_level(AddUser(user, inactive)) == required_feature_level(AddAccessKey(inactive)) == 2
    assert required_feature_level(AddAccessKey(key, account="1")) == 2
    assert {kind for kind in ACCESS_COMMANDS if kind.level_min != 2} == set()


def test_every_field_of_a_command_has_a_version() -> None:
    known = FIELD_NAMES_OF_1 | {"VersionSelector": ["revision", "version_id"]}
    for added in (FIELDS_OF_2, FIELDS_OF_3, FIELDS_OF_4, FIELDS_OF_5, FIELDS_OF_6, FIELDS_OF_7, FIELDS_OF_8):
        for name, fields in added.items():
            known[name] = known.get(name, []) + fields
    assert {kind.__name__: list(kind.__struct_encode_fields__) for kind in structs_in(AnyCommand)} == known
    for kind in structs_in(AnyCommand):
        if kind.__name__ in FIELD_NAMES_OF_1 | FIELDS_OF_2:
            later = [name for name, level in getattr(kind, "added", {}).items() if level == 3]
            assert later == FIELDS_OF_3.get(kind.__name__, []), kind


def level_in_bb3c8c7(command: Any) -> int:
    """The rules of that release, written out."""
    if type(command).__name__ not in FIELD_NAMES_OF_1:
        return 2
    if isinstance(command, RegisterDisk):
        return 2 if command.disk.address else 1
    values = [command]
    values += [command.key] if isinstance(command, AddUser | AddAccessKey) else []
    values += [command.user] if isinstance(command, AddUser) else []
    for value in values:
        old = FIELD_NAMES_OF_1[type(value).__name__]
        if value != type(value)(**{name: getattr(value, name) for name in old}):
            return 2
    algorithms = [*getattr(command, "checksums", ())]
    match command:
        case PutObject(body=Parts(parts)):
            algorithms += [algorithm for one in parts for algorithm in one.checksums]
        case PutPart(part=one):
            algorithms += one.checksums
        case CreateUpload(checksum=(algorithm, _)):
            algorithms.append(algorithm)
    return 1 if {"MD5", "SHA256", "BLAKE3", "CRC64NVME", "CRC32", "CRC32C", "SHA1"}.issuperset(algorithms) else 2


def uses(later: dict[str, list[str]], value: Any) -> bool:
    """Whether a value has a struct or uses a field of these additions."""
    if not isinstance(value, msgspec.Struct):
        return isinstance(value, tuple) and any(uses(later, one) for one in value)
    added = later.get(type(value).__name__)
    fields = [field for field in msgspec.structs.fields(value) if field.name in added] if added else []
    uses_added = added == [*value.__struct_fields__] or any(
        getattr(value, one.name) != (one.default_factory() if callable(one.default_factory) else one.default)
        for one in fields
    )
    return uses_added or uses(later, msgspec.structs.astuple(value))


def is_of_level_3(command: Any) -> bool:
    """Whether a command uses something that bb3c8c7 does not know."""
    if isinstance(command, ReportRepair):
        return is_of_level_3(command.progress)
    stored = command.chunks if isinstance(command, PutObject | PutPart | AddHolders) else ()
    if isinstance(getattr(command, "scheme", None), ErasureCoded) or any(one.fragments for one in stored):
        return True
    match command:
        case PutObject(body=Inline(seal=seal)) | PutPart(part=Part(seal=seal)) if seal:
            return True
        case PutObject(body=Parts(parts)) if any(one.seal for one in parts):
            return True
    if re.search(r"pool=[1-9]", repr(command)):
        return True
    added = [f for f in msgspec.structs.fields(command) if f.encode_name in FIELDS_OF_3.get(type(command).__name__, ())]
    if any(getattr(command, field.name) != ({} if field.name == "settings" else field.default) for field in added):
        return True
    return any(isinstance(value, Entity) and value.kind == "profile" for value in msgspec.structs.astuple(command))


@pytest.mark.slow
def test_random_commands_need_the_level_that_the_last_release_computed() -> None:
    draw = Random(1)
    for _ in range(10_000):
        command = drawn(AnyCommand, draw)
        level = 4 if uses(FIELDS_OF_4, command) else 3 if is_of_level_3(command) else level_in_bb3c8c7(command)
        level = 5 if uses(FIELDS_OF_5, command) else level
        level = 5 if isinstance(command, SetTarget) and command.target.kind == "redis" else level
        level = 6 if uses(FIELDS_OF_6, command) else level
        level = 7 if uses(FIELDS_OF_7, command) else level
        level = 8 if uses(FIELDS_OF_8, command) else level
        assert required_feature_level(command) == (1 if command == ResumeCluster() else level), command


def test_the_level_follows_from_the_declarations_of_nested_structs() -> None:
    class Sealed(msgspec.Struct, frozen=True):
        size: int
        key: bytes = b""
        nonce: bytes = b""

        added: ClassVar = {"key": 4, "nonce": 3}

    class Seal(Command[Done], frozen=True):
        parts: dict[int, tuple[Sealed, ...]] | None

        level_min, heavy, grows = 2, False, True

    assert required_feature_level(Seal(None)) == required_feature_level(Seal({1: (Sealed(5),)})) == 2
    assert required_feature_level(Seal({1: (Sealed(5), Sealed(5, nonce=b"n"))})) == 3
    assert required_feature_level(Seal({1: (Sealed(5, key=b"k"),), 2: (Sealed(5, nonce=b"n"),)})) == 4


def test_each_later_field_of_a_struct_of_level_1_is_declared_as_added() -> None:
    for kind in structs_in(AnyCommand):
        if (old := FIELD_NAMES_OF_1.get(kind.__name__)) is not None:
            assert [*old, *getattr(kind, "added", ())] == list(kind.__struct_fields__), kind


def test_the_fields_of_level_5_that_its_stored_cluster_lacks_decode_as_dc667c00_wrote_them() -> None:
    renewal = bytes.fromhex(
        "86a474797065ab72656e65775f7368617265a6686f6c646572a173ab6c656173655f65706f636801a565706f636802"
        "aa69735f776f726b696e67c2a7726573745f6d73ce000493e0"
    )
    assert msgspec.msgpack.decode(renewal, type=AnyCommand) == RenewShare("s", 1, 2, False, rest_ms=300_000)
    row = bytes.fromhex("97a162c09a07a168c308099601020304050600a0a000c000c000")
    record = msgspec.msgpack.decode(row, type=BackupRecord)
    assert (record.good.progress.repaired_files, record.good.progress.damaged_runs, encode_row(record)) == (5, 6, row)
