"""The JSON bodies of the operator API's requests and responses, shared by the server and the `trilith` command.

The command must start quickly, so this module imports nothing slower than msgspec. A field that older servers do not
send has a default. Fields are sent in the order in which they are declared.
"""

from typing import Any, Literal, Self

import msgspec

from api.core.access.permissions import Grant, Right
from api.core.operations.replication.states import LinkState
from api.protocols.origin.schema import EdgeFacts
from api.protocols.rest.schema import QuotaEntry, RateLimits
from chunkd.protocol.messages import PackUsage, VerifierStatus
from cluster.errors import Kind
from cluster.volumes import Capacity
from metaraft.protocol.messages import CatchUp, MirrorStatus

type Severity = Literal["unavailable", "degraded", "unknown", "advice", "fact"]
"""The worst first. A subject that is `unknown` degrades the state. `advice` does not, and a `fact` needs no action."""


class Finding(msgspec.Struct, frozen=True):
    """Something that a `subject` of the status has found.

    `host` and `folder` are those of the node at fault, or else of the responding process; empty means unknown, or the
    only host. `command` runs on that host. It repairs the fault, or examines one whose cause is outside the cluster.
    `since` is the start, if the cluster has stored it. The responding process has `seen` it from that time on.
    A `passing` problem is expected to end without an operator, as after the orderly stop of a host. `progress`
    marks work that the cluster does by itself, such as a repair: the state is not `ok` yet, but nothing is to be done.
    `cause` names the failed drive or the lost host that a finding is about, and stays the same while the text changes.
    `details` has the consequences, which are then no findings of their own.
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

    @property
    def is_problem(self) -> bool:
        """Whether it keeps the state from being `ok`."""
        return self.severity not in ("advice", "fact")

    @property
    def line(self) -> str:
        """The text with the command."""
        return f"{self.text}; run `{self.command}`{self.host and ' on '}{self.host}" if self.command else self.text


class MemberFacts(msgspec.Struct):
    """The state of a metadata member, from its `MemberStatus`.

    Members with the same `applied` must have the same `set_hash`. `compared` is the newest index at which a majority
    was found to be equal. The current scrub has read `walk_rows` rows, and the last scrub ended at `walked_ms` (wall
    clock). `error` says why the member cannot be reached, or how its database is corrupt. `host` is where this process
    reaches the member; it is empty for a Unix socket. A member that is `joining` was added, and is not counted yet.
    `refusal` is the code, and `shortage` the description, of its own lack of room.
    `mirror` is null if the member is down, or of a release without mirrors. `is_foreign` means that another cluster
    answers at its address. `sync_s` is the usual duration of a sync of its disk.
    `catch_up` is null unless the member lags far. Its rows fill `database_bytes` of `map_bytes`. `page_s` is how long
    it waits for a page that does not fit into memory, or 0. A whole scrub takes `walk_s`, or 0 if that is not known.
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

    @property
    def drive_fault(self) -> str:
        """Why its drive takes no writes, unless it is only full."""
        return self.shortage if self.refusal in ("DriveReadOnly", "DriveHangs") else ""


class ChunkdFacts(msgspec.Struct):
    """The state of a chunk daemon and its disk.

    `bad` counts the corrupt replicas that are not restored yet. `errors` counts the failed disk calls and the corrupt
    replicas since the daemon's start. `latency_ms` is the average time to the first byte of recent reads.

    `down_since_ms` is the state time at which the disk went down; `timings.absent_after_s` later the disk is `absent`.
    `draining` counts the chunks that a draining disk still has. It is None if the disk is not draining, or the chunks
    are not counted yet.

    The last scrub ended at `scrubbed_ms` (wall clock). The present scrub is `scrub_percent` done, and ends in about
    `scrub_seconds_left`. `verifier` counts the replicas that the daemon has verified since its start.

    While the daemon is `loading` the list of its chunks, `chunks` is too low and `packs` is None.

    `host` is where other nodes reach the daemon. It is empty for a Unix socket, and for a daemon of another host while
    there is no leader. `folder` and `drive` are those that the daemon has last reported, and are empty if unknown.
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

    @property
    def drive_fault(self) -> str:
        """Why its drive takes no writes, unless it is only full."""
        return (self.reason or self.state) if self.state in ("failed", "read_only") else ""


class ApiFacts(msgspec.Struct):
    """This API process, together with the extra processes that it has started under load."""

    name: str
    pid: int
    up_s: float
    requests_in_flight: int
    connections: int
    extra_processes: int = 0


class LostObjectsFacts(msgspec.Struct):
    """The versions and uploads with lost chunks. `names` has the first ones as `BUCKET/KEY`, with a remark in
    parentheses for a version or an upload. With `at_least`, the search continues."""

    count: int
    names: list[str]
    at_least: bool


class UnderReplicatedFacts(msgspec.Struct):
    """Chunks with fewer reachable replicas than their bucket requires.

    Among them, `lost` have no good replica, and `unreachable` have replicas only on disks that are down. With
    `at_least`, there may be more chunks than were found so far. `chunks` is None if none was found yet.
    """

    chunks: int | None
    lost: int
    unreachable: int = 0
    at_least: bool = False


class ServiceFacts(msgspec.Struct):
    """An API process or a steward of any host. `role` is `api` or `steward`; `state` is `up`, `down` or `unknown`.
    From level 4 on, a steward works on some of the 64 `slices`."""

    name: str
    role: str
    state: str
    host: str
    slices: int | None = None


class WorkerFacts(msgspec.Struct):
    """A loop of background work in a `process`, with its last success and its last error (Unix time). `state` is
    `starting`, `paused`, `ok`, `retrying`, `failing` or `stuck`."""

    name: str
    process: str
    state: str
    succeeded_s: float | None
    error: str
    error_s: float | None


class HostFacts(msgspec.Struct):
    """A host with the names of its nodes. `name` is its address, and is empty in a cluster on one machine.

    `state` is `up`, `degraded` if a part of it does not work, or `down` if nothing of it responds. `remedy` is the
    command that replaces a host that is down, or that shows the cause on a degraded one. The bytes are
    those of the disks that respond. `folder` is the cluster's folder on the host, if it is known. `needed` says why the
    host may not stop at present, and is empty if it may.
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
    """Whether the layout survives the loss of any one host, and of any one drive. `summary` says it in sentences."""

    survives_host: bool
    survives_drive: bool
    single_copy_buckets: int
    summary: list[str]


class RoomFacts(msgspec.Struct):
    """What the plan of an import needs to know. New buckets are `coded`, like `4+2`, or else keep `copies`.
    `free_bytes` is the space that new replicas can use on all disks together; None means unknown."""

    level: int
    copies: int
    coded: str
    free_bytes: int | None


class CodingFacts(msgspec.Struct):
    """An erasure coding that this many `buckets` use. Any `m` disks may be lost if the disks can carry it.
    `usable_bytes` estimates how many more bytes of objects fit with it; None means unknown. Without `buckets`, only
    objects that await their rewrite have it."""

    k: int
    m: int
    buckets: int
    carried: bool
    usable_bytes: int | None


class ClassFacts(msgspec.Struct):
    """A storage class. `scheme` is like `4+2` or `3 copies`; for STANDARD it is the default of new buckets.

    `disks` take its data; they are STANDARD's if it `shares_disks`. `used_bytes` is what is used on those disks, or if
    it shares them, what its content takes by its scheme. `usable_bytes` estimates how much more content fits. With all
    files in place it survives the loss of `survives_disks` disks, or of a zone if it `survives_zone`; but disks are
    lost together if it `shares_drives`. `shortage` says why its disks cannot carry its scheme.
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
    """Of each object; if the class is coded, of small objects."""
    coded: tuple[int, int] | None


class RepairFacts(msgspec.Struct):
    """The steward's work on the replicas: see `RepairProgress`. `seconds_left` is None while it is not known. The
    last count of all replicas took `count_s`, and routine counts begin every `count_period_s`."""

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
    def is_counting(self) -> bool:
        """Whether a count has begun and not ended."""
        return self.step == "counting" and self.checked not in (0, self.chunks)


class BacklogFacts(msgspec.Struct):
    """What some background `work` has `left` to do, and its rate, counted in a `unit` such as `replica`. None means
    unknown. `seconds_left` assumes that the rate holds and that no work is added. The oldest item has been due for
    `oldest_s`."""

    work: str
    unit: str
    left: int
    per_s: float | None
    left_bytes: int | None
    bytes_per_s: float | None
    seconds_left: int | None
    oldest_s: int | None = None

    @classmethod
    def of(
        cls,
        work: str,
        unit: str,
        left: int,
        per_s: float | None,
        left_bytes: int | None = None,
        bytes_per_s: float | None = None,
    ) -> Self:
        """A backlog whose time left follows from the bytes, or from the count if the bytes are unknown."""
        amount, rate = (left_bytes, bytes_per_s) if left_bytes and bytes_per_s else (left, per_s)
        seconds_left = 0 if not left else int(amount / rate) if rate else None
        return cls(work, unit, left, per_s, left_bytes, bytes_per_s, seconds_left)


class FeedFacts(msgspec.Struct):
    """The change feeds of `buckets` store `bytes`, of which targets still need `backlog_bytes`; the cap is `bytes_max`.
    The buckets in `full` refuse changes."""

    buckets: int
    bytes: int
    backlog_bytes: int
    bytes_max: int
    full: list[str]


class RewriteFacts(msgspec.Struct):
    """A bucket whose versions are being stored again. The other fields are those of `RewriteProgress`."""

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
    """Of the `buckets` with lifecycle rules, `backlog` have a scan that is due or in progress. The oldest of these has
    been due for `backlog_s`, and none has advanced for `stalled_s`. The other numbers are sums over all scans."""

    buckets: int
    backlog: int
    backlog_s: int
    stalled_s: int
    examined: int
    expired: int
    skipped: int
    moved: int = 0


class EncryptionFacts(msgspec.Struct):
    """The named `keys`, and the versions and uploads that are `encrypted` with them.

    `outdated` of these wait to be rewrapped after a rotation. `unreadable` counts others, whose key was removed.
    `problems` says by the key's name why the responding process cannot use a key. `cluster_key_on_data_drive` is about
    the host of that process.
    """

    keys: int
    disabled: int
    encrypted: int
    outdated: int
    unreadable: int
    problems: dict[str, str]
    cluster_key_on_data_drive: bool


class NotificationFacts(msgspec.Struct):
    """The notifications to one target, over its `buckets`. `api.core.events.notifications.schema.Delivery` has the
    rest."""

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
    """The `buckets` that keep snapshots or a history, and the previous versions that they preserve; the bucket
    `largest` has most. In `freeing` buckets some of them are no longer needed. `late_s` is the longest time for which a
    scheduled snapshot has been due, and `late_bucket` is its bucket."""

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
    """A running restore, clone or rename: the keys that it has `changed` and `skipped`, the time since it last
    advanced, and why it waits, if it does."""

    id: int
    kind: str
    bucket: str
    changed: int
    skipped: int
    stalled_s: int
    obstacle: str


class BackupFacts(msgspec.Struct):
    """The backups to one destination, which has a schedule if there is an `every_s`.

    The last good backup began `age_s` ago. Unless it is `full`, it is `outdated` once some of its objects were
    rewritten. `error` is that of the last of the `failures` since then. A running backup has a `progress` from 0 to 1.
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


class GrowthFacts(msgspec.Struct):
    """The growth of the used space of all drives in the last `measured_s`, and the time until they are full at that
    rate, unless that is unknown or years away. `buckets` has the bytes a day of the buckets that grow fastest."""

    measured_s: int
    bytes_per_day: int
    full_in_s: int | None
    buckets: dict[str, int]


class StatusFacts(msgspec.Struct):
    """The response to `GET /status`.

    `ready`: the default bucket exists and each configured disk is registered, except for new ones that an operator
    has yet to take into use.

    `state`: `ok`, `degraded` or `unavailable`, by the worst of the `findings`; `reasons` says why. The subjects in
    `unknown` could not be read, and their fields are null or missing. `level` is the feature level, and `level_max` the
    level that it can be raised to; 0 means unknown.

    `crowded` counts the chunks that are known to have several replicas on one host or drive. `wrong_zones` names the
    disks whose zones allow that. `capacity` is that of the disks that respond.
    `usable_bytes` estimates how many more bytes of objects fit with the default number of `copies`; None means unknown.
    `bucket_copies` has each number of replicas that a bucket keeps, also of the small objects of coded buckets.
    `protection` is None while the metadata is unavailable.

    `notes` say what an operator should know although it does not affect the state. `clock_unconfirmed_s` is
    `Clock.unconfirmed_ms` in seconds. `backups` is None below level 4. A restored cluster is `paused` until it is
    resumed.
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

    @property
    def own_host(self) -> HostFacts | None:
        """The host of the API process that has responded; None until a disk of that host has responded."""
        return next((host for host in self.hosts if self.api.name in host.services), None)


class HostList(msgspec.Struct):
    """The response to `GET /hosts`."""

    hosts: list[HostFacts]


class LateError(msgspec.Struct):
    """An error, with the HTTP `status` that it would have had."""

    kind: Kind
    code: str
    message: str
    status: int


class LateFailure(msgspec.Struct):
    """The body in place of the result, if slow work fails after the response has begun with status 200."""

    error: LateError


class KeyBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that adds a key. Only an import sets `external`, for a user of LDAP or an issuer."""

    access_key: str | None = None
    secret_key: str | None = None
    expires: str | None = None
    description: str = ""
    buckets: tuple[str, ...] = ()
    rights: tuple[Right, ...] = ()
    grants: tuple[Grant, ...] | msgspec.UnsetType = msgspec.UNSET
    policy: dict[str, Any] | None = None
    external: str = ""

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.access_key!r}, [hidden])"


class UserBody(KeyBody, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The body of a request that adds a user. A user without permissions gets an account of its own, or with
    `own_account` false belongs to the root key's account and may do nothing."""

    name: str
    id: str | None = None
    display_name: str | None = None
    email: str | None = None
    own_account: bool = True


class UserChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that changes the permissions of a user. `own_account` false alone moves a user from an
    account of its own into that of the root key."""

    buckets: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    rights: tuple[Right, ...] | msgspec.UnsetType = msgspec.UNSET
    grants: tuple[Grant, ...] | msgspec.UnsetType = msgspec.UNSET
    own_account: bool | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        if self.own_account is True:
            raise ValueError("only a new user can get an account of its own")
        lacks_rights = self.grants is msgspec.UNSET and msgspec.UNSET in (self.buckets, self.rights)
        if lacks_rights and self.own_account is msgspec.UNSET:
            raise ValueError("it needs buckets and rights, or grants")


class KeyChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that changes a key."""

    active: bool | None = None
    expires: str | msgspec.UnsetType | None = msgspec.UNSET


class KeyAdded(msgspec.Struct, omit_defaults=True, kw_only=True):
    """The response to a request that adds a user (with the fields from `name` to `arn`) or a key (with `user`).

    `secret_key` is present only if the server generated it. `warning` says why the key cannot use all its permissions.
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
    """An access key. `rights` restrict it to a part of its user's permissions; None means that it has all of them."""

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
    """A user in a listing with `details=true`. `rights` is None for an IAM user without keys, who can do nothing.
    `grants` is the part of the permissions that `PUT /users/{name}` replaces."""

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
    """The response to `POST /access/check`. `warnings` name the parts that do not have the effect they seem to have."""

    statements: int
    warnings: tuple[str, ...] = ()


class Explanation(msgspec.Struct, omit_defaults=True):
    """The response to `POST /access/explain`. It has a `note` if the user has no access key that works."""

    allowed: bool
    reason: str
    note: str = ""
