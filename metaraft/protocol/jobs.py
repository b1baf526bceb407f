"""What a job does and how far it is. docs/jobs.md has the rules that users see."""

from typing import ClassVar, Literal

import msgspec
from blake3 import blake3

from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.model import Bucket, Usage, Version
from metaraft.protocol.quotas import QuotaKind

type JobKind = Literal["restore", "clone", "rename"]
type JobState = Literal["running", "done", "cancelled", "failed"]
type Reserved = dict[QuotaKind, Usage]
"""What the keys up to some key will add to the quotas of a job's target."""

RUNNING_MAX = 64
"""Jobs that run at once in a cluster. They take turns, so more would not finish sooner."""

RUNNING_PER_BUCKET_MAX = 8
"""Running jobs with the same source."""

ENDED_MAX = 100
"""Ended jobs that a cluster remembers."""

SKIPPED_NAMED_MAX = 20
"""Skipped keys that a job names. It counts all of them by their reason."""


class Scope(msgspec.Struct, frozen=True, array_like=True):
    """What a job does: it gives the keys below `to_prefix` in `to_bucket` the objects that the keys below `prefix` in
    `bucket` had at `point`, or have now.

    * A restore has one bucket and one prefix. It deletes the keys that the point lacks, unless it `keeps_new` ones.
    * A clone has one prefix, and a new bucket as its target.
    * A rename has no point, and deletes each source. It replaces a target only if it `overwrites`.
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
        """The key in the target for a key in the source. It may be empty or too long."""
        return self.to_prefix + key[len(self.prefix) :]

    def leaves_plain(self, source: Version | None, target: Bucket) -> bool:
        """Whether a restore brings a plain object into a bucket that encrypts, and no rewrite will encrypt it."""
        encrypts = target.encryption is not None and target.encryption.mode is not None
        is_plain = source is not None and source.encryption is None
        return self.kind == "restore" and is_plain and encrypts and not target.encrypts_existing

    def leaves_weaker(self, source: Version | None, old: Version | None, target: Bucket) -> bool:
        """Whether a restore or a clone stores an object with weaker encryption than its bucket's, or than that of the
        object which it replaces, apart from the case of `leaves_plain`."""
        if source is None or self.kind == "rename" or self.leaves_plain(source, target):
            return False
        will_encrypt = target.encrypts_existing and self.kind == "restore"
        own = source.encryption or (target.encryption if will_encrypt else None)
        others = (target.encryption, None if old is None else old.encryption)
        return any(other.strength > (own.strength if own else 0) for other in others if other is not None)

    @property
    def takes_snapshot(self) -> bool:
        """Whether the job begins with a snapshot: one that undoes it, or one of the present that it clones."""
        return self.kind == "restore" or (self.kind == "clone" and self.point is None)

    @property
    def written(self) -> tuple[tuple[str, str], ...]:
        """The buckets and prefixes that the job changes."""
        target = self.to_bucket, "" if self.kind == "clone" else self.to_prefix
        return (target, (self.bucket, self.prefix)) if self.kind == "rename" else (target,)


class Counts(msgspec.Struct):
    """Keys by what happened to them, and the size of the created and replaced ones. `kept` counts the new keys that a
    restore was asked to keep. `plain` counts the restored objects that stay plain in a bucket that encrypts, and
    `weaker` those of `Scope.leaves_weaker`."""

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

    def count(self, new: Version | None, old: Version | None) -> None:
        """Count a key whose object is changed. None is no object."""
        if new is None:
            self.deleted += 1
            return
        self.created += old is None
        self.replaced += old is not None
        self.bytes += new.size

    def __add__(self, other: "Counts") -> "Counts":
        pairs = zip(msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True)
        return Counts(*(mine + theirs for mine, theirs in pairs))


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The change of one key, which is named as in the source.

    `source` and `target` are the marks (`mark_of`) of the versions that the step was authorized for. Without a `source`
    the target is deleted. The new version has the content, metadata, tags, encryption and class of the source, and
    within one bucket also its owner and ACL.
    """

    key: str
    source: bytes
    target: bytes


class Skip(msgspec.Struct, frozen=True):
    """A key that a job left as it was, and the refusal that is the reason."""

    key: str
    code: str
    message: str


class Starter(msgspec.Struct, frozen=True, array_like=True):
    """Who started a job: a `name` for people, and an `identity` that no other caller has. The API encodes `actor`, by
    which the steward finds that caller's permissions; it has no secret, and an ended job drops it."""

    name: str
    identity: str
    actor: bytes = b""


class BucketJob(msgspec.Struct, array_like=True):
    """A JOB or ENDED_JOB row. The id is the revision of the job's start.

    `snapshot` is the label of the snapshot that the job took at its start, and `base` the point of that snapshot if the
    job is a restore. `cursor` is the last key that it has dealt with. A rename `is_checking` while it examines all keys
    without a change; `checked` counts these. `error` says why the job has failed, or why it is waiting.
    """

    job_id: int
    scope: Scope
    bucket_ids: tuple[int, int]
    starter: Starter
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
    reserved: Reserved = {}

    added: ClassVar = {"reserved": 4}


class JobDone(msgspec.Struct, frozen=True, tag="job_done"):
    """The job after a command, without its list of skipped keys: results are stored for minutes."""

    job: BucketJob


def mark_of(version: Version | None) -> bytes:
    """Identifies a version together with all that a decision about it can depend on. Empty for no version."""
    if version is None:
        return b""
    return blake3(msgspec.msgpack.encode((version.revision, version.owner, version.acl, version.tags))).digest(16)


def invalid_scope(scope: Scope) -> str | None:
    """Why no job can have this scope, or None."""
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
        case "rename" if is_one_bucket and overlap(scope.prefix, scope.to_prefix):
            return "one prefix begins with the other; move the keys to a third prefix first"
        case _:
            return None


def overlap(one: str, other: str) -> bool:
    """Whether some key begins with both prefixes."""
    return one.startswith(other) or other.startswith(one)
