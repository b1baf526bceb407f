"""Data types for restore, clone and rename jobs: their scope and their progress. docs/use/snapshots.md has
the rules that users see."""

from typing import ClassVar, Literal

import msgspec
from blake3 import blake3

from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.model import Bucket, Usage, Version
from metaraft.protocol.quotas import QuotaKind

type JobKind = Literal["restore", "clone", "rename"]
type JobState = Literal["running", "done", "cancelled", "failed"]
type QuotaReservations = dict[QuotaKind, Usage]
"""For each quota of a job's target bucket, the usage that the job will add by writing the objects that it has checked
so far."""

RUNNING_JOBS_MAX = 64
"""The maximum number of jobs that run concurrently in a cluster. They share the steward's time, so more jobs would not
finish sooner."""

RUNNING_PER_BUCKET_MAX = 8
"""The maximum number of running jobs with the same source bucket."""

FINISHED_JOBS_MAX = 100
"""The maximum number of finished jobs whose records a cluster keeps."""

SKIPPED_KEYS_LISTED_MAX = 20
"""The maximum number of skipped keys that a job lists by name. All skipped keys are also counted by reason."""


class JobScope(msgspec.Struct, frozen=True, array_like=True):
    """The source and the target of a job. The job copies the objects under `prefix` in `bucket` to `to_prefix` in
    `to_bucket`. It reads them as of `point` (a snapshot or a time), or in their current state if `point` is None.

    * A restore has one bucket and one prefix. It deletes the keys that did not exist at `point`, unless `keeps_new` is
      set.
    * A clone has one prefix, and a new bucket as its target.
    * A rename has no `point`, and deletes each source object. It replaces an existing target only if `overwrites` is
      set.
    """

    kind: JobKind
    bucket: str
    point: Point | None
    prefix: str
    to_bucket: str
    to_prefix: str
    keeps_new: bool = False
    overwrites: bool = False

    def target_key(self, key: str) -> str:
        """Return the target key that corresponds to a source key. The result may be empty or too long."""
        return self.to_prefix + key[len(self.prefix) :]

    def encrypts_object(self, source: Version | None, target: Bucket, level: int) -> bool:
        """Return whether a restore puts an unencrypted object into a bucket with default encryption, and a background
        rewrite then encrypts it."""
        return self._restores_plain_object(source, target) and (level >= 8 or target.encrypts_existing)

    def leaves_object_unencrypted(self, source: Version | None, target: Bucket, level: int) -> bool:
        """Return whether such an object stays unencrypted, as it can below feature level 8."""
        return self._restores_plain_object(source, target) and not self.encrypts_object(source, target, level)

    def _restores_plain_object(self, source: Version | None, target: Bucket) -> bool:
        encrypts = target.encryption is not None and target.encryption.mode is not None
        return self.kind == "restore" and source is not None and source.encryption is None and encrypts

    def weakens_encryption(self, source: Version | None, old: Version | None, target: Bucket, level: int) -> bool:
        """Return whether a restore or clone stores an object with weaker encryption than the bucket's default, or than
        the object that it replaces. The case that `leaves_object_unencrypted` covers is excluded."""
        if source is None or self.kind == "rename" or self.leaves_object_unencrypted(source, target, level):
            return False
        own = target.encryption if self.encrypts_object(source, target, level) else source.encryption
        others = (target.encryption, None if old is None else old.encryption)
        return any(
            other.protection_level > (own.protection_level if own else 0) for other in others if other is not None
        )

    @property
    def takes_snapshot(self) -> bool:
        """Whether the job starts by taking a snapshot. A restore does so to allow an undo. A clone of the current state
        does so to keep its source from changing."""
        return self.kind == "restore" or (self.kind == "clone" and self.point is None)

    @property
    def modified_prefixes(self) -> tuple[tuple[str, str], ...]:
        """The (bucket, prefix) pairs that the job modifies."""
        target = self.to_bucket, "" if self.kind == "clone" else self.to_prefix
        return (target, (self.bucket, self.prefix)) if self.kind == "rename" else (target,)


class Counts(msgspec.Struct):
    """The number of keys that a job has processed, by outcome.

    `bytes` is the total size of the created and replaced objects. `kept` counts the keys that are newer than the
    restored state and that the restore was told to keep. `plain` counts the restored objects that stay unencrypted in a
    bucket with default encryption, and `weaker` counts the objects for which `JobScope.weakens_encryption` is true.
    """

    created: int = 0
    replaced: int = 0
    deleted: int = 0
    kept: int = 0
    unchanged: int = 0
    skipped: int = 0
    bytes: int = 0
    plain: int = 0
    weaker: int = 0

    added: ClassVar = {"weaker": 4}

    @property
    def keys(self) -> int:
        return self.changed + self.kept + self.unchanged + self.skipped

    @property
    def changed(self) -> int:
        return self.created + self.replaced + self.deleted

    def count_change(self, new: Version | None, old: Version | None) -> None:
        """Count one key as created, replaced or deleted. `new` and `old` are None if there is no object."""
        if new is None:
            self.deleted += 1
            return
        self.created += old is None
        self.replaced += old is not None
        self.bytes += new.size

    def __add__(self, other: Counts) -> Counts:
        pairs = zip(msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True)
        return Counts(*(mine + theirs for mine, theirs in pairs))


class JobStep(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The change that a job makes for one key. `key` is the name in the source.

    `source` and `target` identify the versions that the step was authorized for, as fingerprints of their revision,
    owner, ACL and tags (`version_fingerprint`). If `source` is empty, the target is deleted. The new version has the
    content, metadata, tags, encryption and storage class of the source, and within one bucket also its owner and ACL.
    """

    key: str
    source: bytes
    target: bytes


class Skip(msgspec.Struct, frozen=True):
    """A key that a job has skipped, with the error that caused the skip."""

    key: str
    code: str
    message: str


class JobStarter(msgspec.Struct, frozen=True, array_like=True):
    """The caller who started a job.

    `name` is for display, and `identity` identifies the caller uniquely. `actor` is encoded by the API, and lets the
    steward look up the caller's permissions. It contains no secret, and is cleared when the job finishes.
    """

    name: str
    identity: str
    actor: bytes = b""


class BucketJob(msgspec.Struct, array_like=True):
    """The stored state of a restore, clone or rename job (a JOB or ENDED_JOB row). `job_id` is the revision at which
    the job started.

    `snapshot` is the label of the snapshot that the job took at its start, and `base` is the point of that snapshot if
    the job is a restore. `cursor` is the last key that the job has processed. `is_checking` is set during the first
    pass of a rename, which examines all keys without changing them; `checked` counts those keys. `error` is the reason
    why the job has failed, or why it is waiting.
    """

    job_id: int
    scope: JobScope
    bucket_ids: tuple[int, int]
    starter: JobStarter
    started_ms: int
    changed_ms: int
    snapshot: str = ""
    base: Point | None = None
    state: JobState = "running"
    is_checking: bool = False
    checked: int = 0
    cursor: str = ""
    counts: Counts = msgspec.field(default_factory=Counts)
    skipped: tuple[Skip, ...] = ()
    reasons: dict[str, int] = {}
    error: str = ""
    reserved: QuotaReservations = {}

    added: ClassVar = {"reserved": 4}


class JobDone(msgspec.Struct, frozen=True, tag="job_done"):
    """The result of a job command: the job's new state. The list of skipped keys is omitted, because results are stored
    for minutes."""

    job: BucketJob


def version_fingerprint(version: Version | None) -> bytes:
    """Return a fingerprint of a version's revision and of the attributes that authorization depends on (owner, ACL,
    tags). Returns empty bytes for None."""
    if version is None:
        return b""
    return blake3(msgspec.msgpack.encode((version.revision, version.owner, version.acl, version.tags))).digest(16)


def invalid_job_scope_reason(scope: JobScope) -> str | None:
    """Return the reason why a job scope is invalid, or None if it is valid."""
    for prefix in (scope.prefix, scope.to_prefix):
        if len(prefix.encode()) > KEY_BYTES_MAX or "\x00" in prefix:
            return f"a prefix has at most {KEY_BYTES_MAX} bytes, and no U+0000"
    is_one_bucket, is_one_prefix = scope.bucket == scope.to_bucket, scope.prefix == scope.to_prefix
    match scope.kind:
        case "restore" if scope.point is None or not (is_one_bucket and is_one_prefix):
            return "a restore has a point, one bucket and one prefix"
        case "clone" if is_one_bucket or not is_one_prefix:
            return "a clone needs a new bucket, and keeps the keys"
        case "rename" if scope.point is not None:
            return "the past cannot be renamed"
        case "rename" if is_one_bucket and prefixes_overlap(scope.prefix, scope.to_prefix):
            return "one prefix begins with the other; move the keys to a third prefix first"
        case _:
            return None


def prefixes_overlap(one: str, other: str) -> bool:
    """Return whether two prefixes overlap, which means that one starts with the other."""
    return one.startswith(other) or other.startswith(one)
