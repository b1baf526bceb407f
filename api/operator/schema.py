"""The JSON bodies of the operator API's requests and responses, shared by the server and the `trilith` command.

The command must start quickly, so this module imports nothing slower than msgspec. A new field needs a default, because
the previous release does not send it. Fields are sent in the order in which they are declared.
"""

from typing import Annotated, Any, Literal, Self

import msgspec

from api.core.access.permissions import BucketPermission, Grant
from api.core.operations.replication.states import LinkState
from api.protocols.origin.schema import EdgeFacts
from chunkd.protocol.messages import PackUsage, VerifierStatus
from cluster.errors import Kind
from cluster.volumes import Capacity
from metaraft.protocol.messages import CatchUp, MirrorStatus
from trilith._protocol.schema import QuotaEntry, RateLimits

type Severity = Literal["unavailable", "degraded", "unknown", "advice", "fact"]
"""The severities of findings (the entries of the status report), worst first.

`unknown` means that a section of the status could not be read, and makes the cluster state `degraded`. `advice` does
not affect the state. A `fact` is informational and needs no action.
"""


class Finding(msgspec.Struct, frozen=True):
    """A problem, recommendation or piece of information in the status. `subject` is the status section that reports it.

    * `host` and `folder` locate the faulty node, or else the responding process. Empty means unknown, or the only host.
    * `command` is to be run on that host. It fixes the fault, or diagnoses it if the cause is outside the cluster.
    * `since` is when the problem began, if the cluster has stored that. `seen` is when the responding process first
      observed it.
    * `passing` marks a temporary problem that needs no administrator, such as after the clean shutdown of a host.
    * `progress` marks automatic work, such as a repair: the state is not `ok` yet, but no action is needed.
    * `cause` identifies the failed drive or lost host that the finding is about. It stays the same when the text
      changes.
    * `details` lists the consequences of that cause, which are then not reported as separate findings.
    * `waits_for` lists what a change of a server's drives is waiting for, and `cancel_command` cancels that change.
      `change` is its name for `POST /disks/cancel`.
    """

    severity: Severity
    text: str
    subject: str = ""
    host: str = ""
    folder: str = ""
    since: str | None = None
    seen: str | None = None
    command: str = ""
    passing: bool = False
    progress: bool = False
    cause: str = ""
    details: tuple[str, ...] = ()
    waits_for: tuple[str, ...] = ()
    cancel_command: str = ""
    change: str = ""

    @property
    def is_problem(self) -> bool:
        """Whether this entry of the status report prevents the cluster state from being `ok`."""
        return self.severity not in ("advice", "fact")

    @property
    def text_with_command(self) -> str:
        """The text of this status entry, followed by the suggested command if there is one."""
        return f"{self.text}; run `{self.command}`{self.host and ' on '}{self.host}" if self.command else self.text


class MemberFacts(msgspec.Struct):
    """The state of a metadata member, from its `MemberStatus`.

    * Members with the same `applied` index must have the same `set_hash`, a checksum of all metadata rows.
    * `compared` is the newest log index at which a majority of the members was found to have equal data.
    * The current scrub has read `walk_rows` rows. The last scrub finished at `walked_ms` (wall clock). A full scrub
      takes `walk_s`, which is 0 if unknown.
    * `error` is the reason why the member is unreachable, or describes the corruption of its database.
    * `host` is the address at which this process reaches the member. It is empty for a Unix socket.
    * `joining` means that the member was added, but does not count towards the quorum yet.
    * If the member itself has no free space for writes, `refusal` is the error code and `shortage` the description.
    * `mirror` is null if the member is down. `folder` is its last reported folder, or empty if unknown.
    * `is_foreign` means that a different cluster responds at the member's address.
    * `sync_s` is the typical duration of an fsync on the member's drive.
    * `catch_up` is null unless the member lags far behind the leader.
    * The database uses `database_bytes` of its maximum size `map_bytes`.
    * `page_s` is the time to read a database page that does not fit into memory, or 0.
    """

    name: str
    slot: int
    up: bool
    role: str
    term: int
    commit: int
    applied: int
    last_index: int
    revision: int
    set_hash: str
    log_bytes: int
    bytes_free: int
    pid: int
    refusal: str
    skew_ms: int
    compared: int
    rows: int
    walk_rows: int
    walked_ms: int
    error: str
    host: str = ""
    joining: bool = False
    is_foreign: bool = False
    mirror: MirrorStatus | None = None
    shortage: str = ""
    sync_s: float = 0.0
    catch_up: CatchUp | None = None
    database_bytes: int = 0
    map_bytes: int = 0
    page_s: float = 0.0
    walk_s: float = 0.0
    folder: str = ""

    @property
    def drive_fault(self) -> str:
        """The reason why the member's drive rejects writes. Empty if the drive works or is merely full."""
        return self.shortage if self.refusal in ("DriveReadOnly", "DriveHangs") else ""


class ChunkdFacts(msgspec.Struct):
    """The state of a chunk daemon and its disk.

    `bad` counts the corrupt replicas that are not repaired yet. `errors` counts the failed disk operations and the
    corrupt replicas since the daemon started. `latency_ms` is the average time to the first byte of recent reads.

    `down_since_ms` is the time, on the cluster's clock, at which the disk went down. The disk counts as `absent` once
    it has been down for `timings.absent_after_s`. `draining` counts the chunks that remain on a draining disk. It is
    None if the disk is not draining, or if its chunks have not been counted yet.

    The last scrub finished at `scrubbed_ms` (wall clock). The current scrub is `scrub_percent` done, and will finish in
    about `scrub_seconds_left`. `verifier` counts the replicas that the daemon has verified since it started.

    While the daemon is `loading` the list of its chunks, `chunks` is too low and `packs` is None.

    `host` is the address at which other nodes reach the daemon. It is empty for a Unix socket, and for a daemon on
    another host while there is no leader. `folder` and `drive` are the daemon's last reported values, or empty if
    unknown. A disk of `trilith server` `leaves_with_folder`, so its removal needs no drain.

    The metadata has the `weight` and the drain of a disk. They are 0 and false unless the disk `has_metadata`.
    """

    name: str
    up: bool
    disk_id: str
    zone: str
    registered: bool
    state: str
    reason: str
    chunks: int
    bytes_total: int
    bytes_free: int
    bad: int
    weight: int = 0
    down_since_ms: int | None = None
    absent: bool = False
    is_draining: bool = False
    draining: int | None = None
    latency_ms: float = 0.0
    scrubbed_ms: int = 0
    scrub_percent: float = 0.0
    scrub_seconds_left: int = 0
    bad_bytes: int = 0
    errors: int = 0
    host: str = ""
    verifier: VerifierStatus | None = None
    packs: PackUsage | None = None
    loading: bool = False
    folder: str = ""
    drive: str = ""
    leaves_with_folder: bool = False
    has_metadata: bool = False

    @property
    def drive_fault(self) -> str:
        """The reason why the disk's drive rejects or delays writes. Empty if the drive works or is merely full."""
        if self.state == "ok":
            return self.reason
        return (self.reason or self.state) if self.state in ("failed", "read_only") else ""


class ApiFacts(msgspec.Struct):
    """The status of the responding API process, including the extra processes that it has started under load."""

    name: str
    pid: int
    up_s: float
    requests_in_flight: int
    connections: int
    extra_processes: int = 0


class LostObjectsFacts(msgspec.Struct):
    """The object versions and multipart uploads that have lost chunks.

    `names` lists the first few as `BUCKET/KEY`, with a remark in parentheses for a version or an upload. `at_least`
    means that the search is still running, so `count` is a lower bound.
    """

    count: int
    names: list[str]
    at_least: bool


class UnderReplicatedFacts(msgspec.Struct):
    """The number of chunks that have fewer reachable replicas than their bucket requires.

    Of these `chunks`, `lost` have no intact replica, and `unreachable` have replicas only on disks that are down.
    `at_least` means that the search is incomplete, so the numbers are lower bounds. `chunks` is None if an incomplete
    search has found nothing yet.
    """

    chunks: int | None
    lost: int
    unreachable: int = 0
    at_least: bool = False


class ServiceFacts(msgspec.Struct):
    """The status of an API process or a steward on any host.

    `role` is `api` or `steward`; `state` is `up`, `down` or `unknown`. The background work is divided into 64
    partitions, and `slices` is the number that a steward works on.
    """

    name: str
    role: str
    state: str
    host: str
    slices: int | None = None


class WorkerFacts(msgspec.Struct):
    """The status of a background worker in a `process`, with the Unix times of its last success and its last error.

    `state` is `starting`, `paused`, `ok`, `retrying`, `failing` or `stuck`.
    """

    name: str
    process: str
    state: str
    succeeded_s: float | None
    error: str
    error_s: float | None


class HostFacts(msgspec.Struct):
    """The status of a host, with the names of its nodes. `name` is its address, and is empty in a single-machine
    cluster.

    `state` is `up`, `degraded` if a part of the host does not work, or `down` if none of its nodes responds. `remedy`
    is the command that replaces a host that is down, or that shows the cause on a degraded host. The byte counts
    include only disks that respond. `folder` is the cluster folder on the host, if known. `needed` is the reason why
    the host cannot be stopped safely now, and is empty if it can.
    """

    name: str
    state: str
    members: list[str]
    disks: list[str]
    services: list[str]
    total_bytes: int
    free_bytes: int
    remedy: str
    folder: str = ""
    needed: str | None = None


class ProtectionFacts(msgspec.Struct):
    """Whether the data survives the loss of any one host, and of any one drive, once all nodes are up and all chunks
    have their replicas. Buckets whose owners chose a single copy are left out, and are counted in
    `single_copy_buckets`. `summary` explains this in sentences, and `drive_risk` is the first of them that names a
    drive which must not be lost."""

    survives_host: bool
    survives_drive: bool
    single_copy_buckets: int
    summary: list[str]
    drive_risk: str = ""


class ToleranceFacts(msgspec.Struct):
    """What can be lost at present without losing data or stopping, in words. `losses` is a phrase such as `any one
    drive`, and `detail` gives its reason or its limits."""

    losses: str
    detail: str


class RoomFacts(msgspec.Struct):
    """The cluster's free space and default redundancy, which an import needs for its plan.

    New buckets use the erasure coding scheme `coded`, such as `4+2`, or else keep `copies` replicas. `free_bytes` is
    the total space on all disks that new replicas can use; None means unknown.
    """

    level: int
    copies: int
    coded: str
    free_bytes: int | None


class CodingFacts(msgspec.Struct):
    """An erasure coding scheme with `k` data and `m` parity fragments, and the number of `buckets` that use it.

    `carried` means that there are enough disks for the scheme; any `m` disks may then be lost. `usable_bytes` estimates
    how many more bytes of objects fit with this scheme; None means unknown. If `buckets` is 0, only objects that are
    waiting to be rewritten still use the scheme.
    """

    k: int
    m: int
    buckets: int
    carried: bool
    usable_bytes: int | None


class ClassFacts(msgspec.Struct):
    """The status of a storage class. `scheme` is like `4+2` or `3 copies`; for STANDARD it is the default of new
    buckets.

    `disks` store the data of the class; they are the disks of STANDARD if `shares_disks` is true. `used_bytes` is the
    used space on these disks or, for shared disks, the space that the objects of the class need with its scheme.
    `usable_bytes` estimates how many more bytes of objects fit.

    When no replica is missing, the class survives the loss of `survives_disks` disks, and of a zone if `survives_zone`
    is true. `shares_drives` means that several of its disks may be on one drive, and then fail together. `shortage` is
    the reason why its disks are insufficient for its scheme.
    """

    name: str
    scheme: str
    archive: bool
    disks: list[str]
    shares_disks: bool
    objects: int
    content_bytes: int
    used_bytes: int
    usable_bytes: int | None
    survives_disks: int
    survives_zone: bool
    shares_drives: bool
    shortage: str | None
    copies: int
    """The number of replicas of each object. In an erasure-coded class, it applies only to small objects."""
    coded: tuple[int, int] | None
    may_need_recovery: bool = False
    """Whether the metadata can lose its quorum with the drives of `survives_disks` disks."""
    survives_drives: int = 0
    """A number of drives whose loss the objects survive, even if each drive has several disks."""
    tolerance: ToleranceFacts | None = None


class RepairFacts(msgspec.Struct):
    """The progress of the steward's replica scan and repair. `RepairProgress` describes most fields.

    `seconds_left` is None while it is unknown. The last replica scan took `count_s`, and routine scans start every
    `count_period_s`.
    """

    step: str
    chunks: int
    checked: int
    made: int
    made_bytes: int
    left: int
    left_bytes: int
    bytes_per_s: int
    seconds_left: int | None
    garbage_bytes: int
    fragile: int = 0
    count_s: float = 0.0
    count_period_s: float = 0.0

    @property
    def is_left_known(self) -> bool:
        return self.left_bytes > 0 or not self.left

    @property
    def is_scanning(self) -> bool:
        """Whether a replica scan is in progress."""
        return self.step == "counting" and self.checked not in (0, self.chunks)


class BacklogFacts(msgspec.Struct):
    """The backlog of one kind of background `work`: the items `left` and their rate, in a `unit` such as `replica`.

    None means unknown. `seconds_left` assumes that the rate stays the same and that no work is added. The oldest item
    has been due for `oldest_s`.
    """

    work: str
    unit: str
    left: int
    per_s: float | None
    left_bytes: int | None
    bytes_per_s: float | None
    seconds_left: int | None
    oldest_s: int | None = None

    @classmethod
    def with_time_estimate(
        cls,
        work: str,
        unit: str,
        left: int,
        per_s: float | None,
        left_bytes: int | None = None,
        bytes_per_s: float | None = None,
    ) -> Self:
        """Build a backlog, and estimate its remaining time from the bytes left, or from the items left if the byte
        figures are unknown."""
        amount, rate = (left_bytes, bytes_per_s) if left_bytes and bytes_per_s else (left, per_s)
        seconds_left = 0 if not left else int(amount / rate) if rate else None
        return cls(work, unit, left, per_s, left_bytes, bytes_per_s, seconds_left)


class FeedFacts(msgspec.Struct):
    """The total size of the change feeds of a number of `buckets`.

    The feeds store `bytes`, of which `backlog_bytes` have not been delivered to targets yet. The limit is `bytes_max`.
    The buckets in `full` reject writes.
    """

    buckets: int
    bytes: int
    backlog_bytes: int
    bytes_max: int
    full: list[str]


class RewriteFacts(msgspec.Struct):
    """The progress of rewriting the objects of a bucket. `RewriteProgress` describes the fields."""

    bucket: str
    left: int
    left_bytes: int
    staged_bytes: int
    failed: int
    done: int
    done_bytes: int
    failure: str
    obstacle: str


class LifecycleFacts(msgspec.Struct):
    """The progress of the lifecycle scans.

    Of the `buckets` with lifecycle rules, `backlog` have a scan that is due or in progress. The oldest such scan has
    been due for `backlog_s`, and no scan has advanced for `stalled_s`. The other numbers are totals over all scans.
    """

    buckets: int
    backlog: int
    backlog_s: int
    stalled_s: int
    examined: int
    expired: int
    skipped: int
    moved: int = 0


class EncryptionFacts(msgspec.Struct):
    """The number of named encryption `keys` (KMS keys), and of the object versions and uploads that are `encrypted`
    with them.

    Of the encrypted items, `outdated` still need their own keys re-encrypted after a key rotation. `unreadable` counts
    other items, whose named key was removed. `problems` maps the name of a key to the reason why the responding process
    cannot use it. `cluster_key_on_data_drive` refers to the host of that process.
    """

    keys: int
    disabled: int
    encrypted: int
    outdated: int
    unreadable: int
    problems: dict[str, str]
    cluster_key_on_data_drive: bool


class NotificationFacts(msgspec.Struct):
    """The delivery status of the notifications to one target, aggregated over its `buckets`.

    `api.core.events.notifications.schema.Delivery` describes the other fields.
    """

    target: str
    buckets: int
    lag: int
    lag_s: float
    failing: int
    delivered: int
    failures: int
    missed: int
    error: str
    error_time: str


class PastFacts(msgspec.Struct):
    """The number of `buckets` that have snapshots or a history, and the previous object versions that they preserve.

    `largest` is the bucket that preserves the most. `freeing` counts the buckets in which some preserved versions are
    no longer needed. `late_s` is the delay of the most overdue scheduled snapshot, and `late_bucket` is its bucket.
    """

    buckets: int
    snapshots: int
    histories: int
    kept_objects: int
    kept_bytes: int
    largest: str
    freeing: int
    late_s: int
    late_bucket: str = ""


class JobFacts(msgspec.Struct):
    """The progress of a running restore, clone or rename job.

    `changed` and `skipped` count object keys. `stalled_s` is the time since the job last advanced. `obstacle` is the
    reason why the job is waiting, or empty.
    """

    id: int
    kind: str
    bucket: str
    changed: int
    skipped: int
    stalled_s: int
    obstacle: str


class BackupFacts(msgspec.Struct):
    """The status of the backups to one destination. `every_s` is the interval of its schedule, if it has one.

    The last successful backup started `age_s` ago. If it is not a `full` backup, it becomes `outdated` once some of its
    objects are rewritten. `failures` counts the failed backups since then, and `error` is the error of the latest. A
    running backup has a `progress` from 0 to 1. A backup that a wrong clock has `dated_ahead` has no known age.
    """

    destination: str
    every_s: int | None = None
    age_s: int | None = None
    full: bool = False
    outdated: bool = False
    lost_chunks: int = 0
    failures: int = 0
    error: str = ""
    progress: float | None = None
    mended_files: int = 0
    damaged_runs: int = 0
    dated_ahead: bool = False


class GrowthFacts(msgspec.Struct):
    """The growth of the used space on all drives during the last `measured_s`.

    `full_in_s` is the time until the drives are full at this rate, or None if that is unknown or years away. `buckets`
    has the bytes per day of the fastest-growing buckets.
    """

    measured_s: int
    bytes_per_day: int
    full_in_s: int | None
    buckets: dict[str, int]


class StandbyFacts(msgspec.Struct):
    """A standby.

    * `state` is `current`, `behind`, `copying`, `incomplete`, `failing`, `silent`, `connecting`, `new` or `promoted`.
    * The standby has all changes up to `complete_until`, which was `lag_s` ago. Both are null during its first copy.
      After a start, `lag_s` is null until the lag has been measured.
    * `lag_bytes` is what it knows it has yet to fetch. A `bytes_per_s` of 0 means no limit.
    * Only the standby itself reports its `primary`, and the `received_bytes` since its start.
    * `is_plain` means that the link crosses the network without encryption.
    """

    name: str
    state: str
    bytes_per_s: int
    lag_s: float | None = None
    lag_bytes: int | None = None
    complete_until: str | None = None
    missing_chunks: int = 0
    problem: str = ""
    primary: str = ""
    received_bytes: int | None = None
    is_plain: bool = False


class StandbyList(msgspec.Struct):
    """The response to `GET /standbys`."""

    standbys: list[StandbyFacts]


class StandbyLimit(msgspec.Struct, forbid_unknown_fields=True):
    """The bytes per second that a standby may fetch, or 0 for no limit."""

    bytes_per_s: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class NewStandby(msgspec.Struct, forbid_unknown_fields=True):
    """A standby to register. It reaches the object port at `urls`, by default at the cluster's own addresses."""

    name: str
    urls: tuple[str, ...] = ()
    bytes_per_s: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)] = 0


class StandbyAdded(msgspec.Struct):
    """A registered standby, with its single-use token."""

    name: str
    token: str
    urls: tuple[str, ...]


class PromotionRequest(msgspec.Struct, forbid_unknown_fields=True):
    """`force` accepts the loss of changes that have not arrived. `plan` only describes the standby's state."""

    force: bool = False
    plan: bool = False


class Promotion(msgspec.Struct):
    """The state of a promotion.

    `has_fenced` means that the old primary has stopped serving, and `is_lossless` that the standby has also applied all
    its changes. `unapplied` counts the changes that the standby has received but not applied. A forced promotion names
    them all, beginning with those to users, keys and policies. `damage` says why content may be missing.
    """

    is_done: bool
    complete_until: str
    behind_bytes: int
    unapplied: int
    unapplied_names: list[str]
    damage: str
    problem: str
    has_fenced: bool = False
    is_lossless: bool = False


class StatusFacts(msgspec.Struct):
    """The response to `GET /status`.

    * `ready` means that the default bucket exists and each configured disk is registered, except for new disks that an
      administrator has yet to put into service.
    * `state` is `ok`, `degraded` or `unavailable`, according to the worst of the `findings`. `reasons` explains the
      state.
    * `unknown` lists the sections that could not be read. Their fields are null or missing.
    * `level` is the feature level, and `level_max` is the level to which it can be raised. 0 means unknown.
    * `crowded` counts the chunks that are known to have several replicas on one host or drive. `wrong_zones` lists the
      disks whose zone settings allow that.
    * `capacity` includes only the disks that respond.
    * `usable_bytes` estimates how many more bytes of objects fit with the default number of `copies`. None means
      unknown.
    * `bucket_copies` lists each replica count that a bucket uses, including for small objects in erasure-coded buckets.
    * `protection` is None while the metadata is unavailable.
    * `notes` contain information for administrators that does not affect the state.
    * `clock_unconfirmed_s` is `Clock.unconfirmed_wall_offset_ms` in seconds.
    * `backups` is None on a standby.
    * `role` is `primary`, `standby`, `waiting` for its standbys after a start, or `replaced` by one of them.
    * `paused` is true for a restored cluster until it is resumed.
    * `at_risk` is true if one more failure can lose objects. `needs_failed_disks` is true if some objects cannot be
      read without a disk that is down, has failed or is read-only. In both fields, None means not known yet.
    """

    cluster_id: str
    state: str
    ready: bool
    leader: str | None
    term: int
    state_time_ms: int
    members: list[MemberFacts]
    chunkds: list[ChunkdFacts]
    api: ApiFacts
    level: int = 0
    level_max: int = 0
    under_replicated: UnderReplicatedFacts | None = None
    reasons: list[str] = []
    repair: RepairFacts | None = None
    services: list[ServiceFacts] = []
    capacity: Capacity | None = None
    protection: ProtectionFacts | None = None
    crowded: int = 0
    wrong_zones: list[str] = []
    notes: list[str] = []
    clock_unconfirmed_s: int = 0
    lifecycle: LifecycleFacts | None = None
    replication: list[LinkState] | None = None
    encryption: EncryptionFacts | None = None
    feeds: FeedFacts | None = None
    copies: int = 0
    usable_bytes: int | None = None
    notifications: list[NotificationFacts] = []
    codings: list[CodingFacts] = []
    bucket_copies: list[int] = []
    classes: list[ClassFacts] = []
    rewrites: list[RewriteFacts] | None = None
    past: PastFacts | None = None
    jobs: list[JobFacts] | None = None
    hosts: list[HostFacts] = []
    edges: list[EdgeFacts] = []
    workers: list[WorkerFacts] = []
    findings: list[Finding] = []
    unknown: list[str] = []
    backups: list[BackupFacts] | None = None
    paused: bool | None = None
    backlogs: list[BacklogFacts] = []
    lost_objects: LostObjectsFacts | None = None
    growth: GrowthFacts | None = None
    tolerance: ToleranceFacts | None = None
    coded: str = ""
    """The erasure coding of new buckets, such as `4+2`, or empty if they get `copies` replicas."""
    at_risk: bool | None = None
    needs_failed_disks: bool | None = None
    role: str = "primary"
    standbys: list[StandbyFacts] | None = None

    @property
    def own_host(self) -> HostFacts | None:
        """The host of the responding API process, or None until a disk of that host has responded."""
        return next((host for host in self.hosts if self.api.name in host.services), None)


class HostList(msgspec.Struct):
    """The response to `GET /hosts`."""

    hosts: list[HostFacts]


class LateError(msgspec.Struct):
    """An error that occurred after the response headers were sent, with the HTTP `status` that it would have had."""

    kind: Kind
    code: str
    message: str
    status: int


class LateFailure(msgspec.Struct):
    """The body that replaces the result if a slow operation fails after the response has started with status 200."""

    error: LateError


class KeyBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that adds an access key. Only an import sets `external`, for an LDAP or OpenID user."""

    access_key: str | None = None
    secret_key: str | None = None
    expires: str | None = None
    description: str = ""
    buckets: tuple[str, ...] = ()
    rights: tuple[BucketPermission, ...] = ()
    grants: tuple[Grant, ...] | msgspec.UnsetType = msgspec.UNSET
    policy: dict[str, Any] | None = None
    external: str = ""
    partial_name: bool | msgspec.UnsetType = msgspec.UNSET

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.access_key!r}, [hidden])"


class UserBody(KeyBody, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that adds a user.

    A user without permissions gets its own account. If `own_account` is false, such a user belongs to the account of
    the root key instead, and may do nothing.
    """

    name: str
    id: str | None = None
    display_name: str | None = None
    email: str | None = None
    own_account: bool = True


class UserChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that changes the permissions of a user.

    A body with only `own_account` set to false moves the user from its own account into the account of the root key.
    """

    buckets: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    rights: tuple[BucketPermission, ...] | msgspec.UnsetType = msgspec.UNSET
    grants: tuple[Grant, ...] | msgspec.UnsetType = msgspec.UNSET
    own_account: bool | msgspec.UnsetType = msgspec.UNSET
    partial_name: bool | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        if self.own_account is True:
            raise ValueError(
                "own_account cannot be set to true for an existing user; only a new user can get its own account"
            )
        lacks_permissions = self.grants is msgspec.UNSET and msgspec.UNSET in (self.buckets, self.rights)
        if lacks_permissions and self.own_account is msgspec.UNSET:
            raise ValueError("the body must contain either `buckets` and `rights`, or `grants`")


class KeyChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that changes an access key.

    An omitted field keeps its value, and an `expires` of null removes the expiry time.
    """

    active: bool | None = None
    expires: str | msgspec.UnsetType | None = msgspec.UNSET


class KeyAdded(msgspec.Struct, omit_defaults=True, kw_only=True):
    """The response to a request that adds a user (with the fields from `name` to `arn`) or a key (with `user`).

    `secret_key` is present only if the server generated it. `warning` explains why the key cannot use all its
    permissions.
    """

    name: str | None = None
    id: str | None = None
    display_name: str | None = None
    email: str | None = None
    arn: str | None = None
    user: str | None = None
    warning: str | None = None
    access_key: str
    secret_key: str | None = None
    expires: str | None = None
    rights: str | None = None

    def __repr__(self) -> str:
        return f"KeyAdded({self.access_key!r}, [hidden])"


class KeyDetails(msgspec.Struct):
    """The details of an access key. `rights` restricts it to a part of its user's permissions; None means
    unrestricted."""

    access_key: str
    active: bool
    created: str
    expires: str | None
    used: str | None
    description: str
    rights: str | None


class UserEntry(msgspec.Struct):
    """A user in a listing."""

    name: str
    id: str
    display_name: str
    email: str
    created: str
    access_keys: tuple[str, ...]
    arn: str = ""


class DetailedUserEntry(UserEntry):
    """A user in a listing with `details=true`.

    `rights` is None for a user who was changed during the listing. `grants` is the part of the permissions that
    `PUT /users/{name}` replaces.
    """

    rights: tuple[str, ...] | None = None
    keys: tuple[KeyDetails, ...] = ()
    grants: tuple[Grant, ...] = ()
    quota: QuotaEntry | None = None
    limits: RateLimits | msgspec.UnsetType = msgspec.UNSET


class UserPage[T: UserEntry](msgspec.Struct):
    """The response to `GET /users`. `next` is the `after` of the next page, or None on the last page."""

    users: list[T]
    next: str | None


class PolicyChecked(msgspec.Struct, omit_defaults=True):
    """The response to `POST /access/check`. `warnings` lists the parts of the policy that may not work as intended."""

    statements: int
    warnings: tuple[str, ...] = ()


class Explanation(msgspec.Struct, omit_defaults=True):
    """The response to `POST /access/explain`. It has a `note` if the user has no usable access key."""

    allowed: bool
    reason: str
    note: str = ""
