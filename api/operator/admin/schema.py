"""The requests and results for disks, checks and backups, shared by the `trilith` command and the operator API."""

from typing import Annotated, Literal

import msgspec

from api.operator.admin.action import Plan
from cluster.exit_codes import CommandExit
from cluster.volumes import Capacity
from metaraft.protocol.commands.backups import BACKUP_INTERVAL_S_MAX, DESTINATION_BYTES_MAX

type _NonNegativeInt = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
type _Destination = Annotated[str, msgspec.Meta(pattern=r"^[^\x00]*$", max_length=DESTINATION_BYTES_MAX)]


class ListedDisk(msgspec.Struct, frozen=True):
    """A disk and its chunk daemon in a disk listing.

    `state` is active or draining. `disk_state` is ok, full, failed or read_only. `chunks_left` counts the chunks that
    remain on a draining disk, and is None until they have been counted. The fields that the daemon reports are None if
    it does not respond. `host` is empty in a single-machine cluster.
    """

    name: str
    disk_id: str
    zone: str
    weight: int
    state: str
    disk_state: str | None
    up: bool
    down_s: int | None
    chunks_left: int | None
    chunks: int | None
    bytes_total: int | None
    bytes_free: int | None
    host: str
    folder: str | None
    drive: str | None


class DiskList(msgspec.Struct, frozen=True):
    """All disks in use, and the space of the disks that respond."""

    disks: list[ListedDisk]
    capacity: Capacity


class DiskSetting(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to change the settings of a disk.

    A `capacity` of 0 means the whole drive. `force` applies the change despite a risk. `plan` only shows what would
    happen.
    """

    weight: _NonNegativeInt | None = None
    zone: Annotated[str, msgspec.Meta(min_length=1, max_length=255)] | None = None
    capacity: _NonNegativeInt | None = None
    force: bool = False
    plan: bool = False


class DiskDrain(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to start draining a disk, or to `cancel` the drain.

    `force` starts the drain despite a risk. `plan` only shows what would happen.
    """

    cancel: bool = False
    force: bool = False
    plan: bool = False


class DiskRemoval(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to remove a disk that is drained or lost.

    `lose_chunks` removes the disk even if data is lost. `plan` only shows what would happen.
    """

    lose_chunks: bool = False
    plan: bool = False


type DiskRequest = DiskSetting | DiskDrain | DiskRemoval


class DiskOutcome(Plan, frozen=True):
    """The result of a disk request: `lines` of text that describe what was done, or would be done.

    A request with a `risk` is refused unless it accepts the risk.
    """

    lines: tuple[str, ...]


class DriveChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change of a server's drives. `change` is the field of that name in a finding of the status. With
    `plan`, the response only describes what the cancellation would do."""

    change: Annotated[str, msgspec.Meta(max_length=4200)]
    plan: bool | msgspec.UnsetType = msgspec.UNSET


class CheckRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of `trilith check`.

    `read` selects the objects whose stored bytes are verified: BUCKET[/PREFIX], or empty for all objects. PREFIX is
    a folder or an object, or with `partial_name` any beginning of keys. An interrupted check with the same options is
    resumed, unless `restart` is true.
    """

    read: Annotated[str, msgspec.Meta(max_length=1100, pattern=r"^([^./\x00][^\x00]*)?$")] | None = None
    repair: bool = False
    format: Literal["text", "json"] = "text"
    restart: bool = False
    partial_name: bool | msgspec.UnsetType = msgspec.UNSET  # omitted, because older hosts refuse unknown fields


type CheckState = Literal["ok", "differences", "incomplete"]


class CheckOutcome(msgspec.Struct, frozen=True):
    """The result of a check, with its `report` in the requested format.

    `notes` contain additional information, such as what an `incomplete` check could not compare.
    """

    state: CheckState
    report: str
    notes: tuple[str, ...]


class LatestCheck(msgspec.Struct, frozen=True):
    """The latest check that was requested on a host.

    `request` is null if there has been no check. A finished check has an `outcome` or an `error`.
    """

    request: CheckRequest | None = None
    began_ms: int = 0
    running: bool = False
    outcome: CheckOutcome | None = None
    error: str = ""


CHECK_EXITS: dict[CheckState, int] = {
    "ok": 0,
    "differences": CommandExit.INCOMPLETE,
    "incomplete": CommandExit.UNAVAILABLE,
}
"""The exit code of `trilith check` for each state."""


class ListedSchedule(msgspec.Struct, frozen=True):
    """A schedule of full backups. `state` is waiting, running, failed or paused. Without `keep`, the backups of all
    runs are kept."""

    destination: str
    every_s: int
    keep: int | None
    last_good: str | None
    next: str
    state: str


class ScheduleList(msgspec.Struct, frozen=True):
    """All schedules of full backups."""

    schedules: list[ListedSchedule]


class BackupDestination(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A destination of full backups: the absolute path of a folder, or `target:NAME[/PREFIX]`."""

    destination: _Destination


class BackupOptions(BackupDestination, frozen=True):
    """The options `--every` and `--keep` of `trilith backup add`. If `keep` is 0, all runs are kept.

    With `new`, a destination whose backup the status already lists is refused. `delete_runs` confirms a `keep` that
    deletes runs which the destination has kept so far.
    """

    every_s: Annotated[int, msgspec.Meta(ge=60, le=BACKUP_INTERVAL_S_MAX)] | None = None
    keep: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)] = 0
    new: bool | msgspec.UnsetType = msgspec.UNSET
    delete_runs: bool | msgspec.UnsetType = msgspec.UNSET


class NewBackupPassword(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The password with which the backups store the cluster key."""

    password: str


class BackupPasswordFacts(msgspec.Struct, frozen=True):
    """Which password opens the backups: the `backup` password or the `root` password. It is null if the owner has
    chosen neither."""

    source: Literal["backup", "root"] | None


class BackupOutcome(msgspec.Struct, frozen=True):
    """A saved backup run. `problems` lists what the run lacks or has left undone, and `notes` has advice."""

    run: str
    problems: list[str]
    notes: list[str]


class LatestBackup(msgspec.Struct, frozen=True):
    """The latest backup that was requested on a host through the operator API.

    `request` is null if there has been none. A finished backup has an `outcome` or an `error`.
    """

    request: BackupOptions | None = None
    began_ms: int = 0
    running: bool = False
    outcome: BackupOutcome | None = None
    error: str = ""


class _BackupSelection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    destination: str
    run: str | None = None
    bucket: str = ""
    prefix: str = ""


class BackupLs(_BackupSelection, frozen=True):
    """A request to list one page of a folder in a full backup, or of its buckets. `run` defaults to the newest run."""

    after: str = ""


class BackupGet(_BackupSelection, frozen=True):
    """The options of `trilith backup get --into`. Without `into`, the objects are restored into their original
    bucket."""

    into: str = ""
    overwrite: bool = False


class SavedObject(msgspec.Struct, frozen=True, omit_defaults=True):
    """An object or a version in a backup. A folder or a bucket has only a `key`."""

    key: str
    size: int | None = None
    created: str = ""
    version_id: str = ""
    delete_marker: bool = False


class SavedRunFacts(msgspec.Struct, frozen=True):
    """One run of a full backup. `whole` is true unless the run is known to be missing objects. The run has
    `content_bytes` in chunks, and had to send `sent_bytes`."""

    name: str
    time: str
    whole: bool
    content_bytes: int = 0
    sent_bytes: int = 0


class SavedRuns(msgspec.Struct, frozen=True):
    """The runs at a destination, oldest first, and the names of the runs that cannot be read."""

    runs: list[SavedRunFacts]
    unreadable: list[str]


class BackupListing(msgspec.Struct, frozen=True):
    """One page of the `entries` of the backup run `run`, and all available `runs`.

    If `more` is true, the next page starts after the last key.
    """

    run: str
    runs: list[SavedRunFacts]
    entries: list[SavedObject]
    more: bool


class Unextracted(msgspec.Struct, frozen=True):
    """An object key that could not be restored from a backup, with the error."""

    key: str
    code: str
    message: str


class Extracted(msgspec.Struct):
    """The result of restoring objects from a backup run.

    The counts are object keys that were `restored`, were already `present`, were skipped because the bucket has a
    `newer` or different object, were `deleted` at the time of the run, or `failed`. `versions` versions with `size`
    bytes were written, and `left_out` previous versions were not restored. The lists have the first 1,000 keys.
    """

    run: str
    restored: int = 0
    present: int = 0
    newer: int = 0
    deleted: int = 0
    failed: int = 0
    versions: int = 0
    size: int = 0
    left_out: int = 0
    newer_keys: list[str] = []
    failures: list[Unextracted] = []
    notes: list[str] = []


class LatestRestore(msgspec.Struct, frozen=True):
    """The latest restore of objects that was requested on a host.

    `request` is null if there has been no restore. A finished restore has an `outcome` or an `error`.
    """

    request: BackupGet | None = None
    began_ms: int = 0
    running: bool = False
    outcome: Extracted | None = None
    error: str = ""
