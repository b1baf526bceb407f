"""What operators ask of disks, checks and backups, and the results. The commands and the operator API share them."""

from typing import Annotated, Literal

import msgspec

from api.operator.admin.action import Plan
from cluster.exit_codes import CommandExit
from cluster.volumes import Capacity

type _Count = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class ListedDisk(msgspec.Struct, frozen=True):
    """A disk and its daemon.

    `state` is active or draining. `disk_state` is ok, full, failed or read_only. `chunks_left` counts the chunks that a
    draining disk still has, and is None until they are counted. The fields that the daemon reports are None if it does
    not respond. `host` is empty in a cluster on one machine.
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
    """New values for a disk. A `capacity` of 0 is the whole drive. `force` accepts the risk. `plan` changes nothing."""

    weight: _Count | None = None
    zone: Annotated[str, msgspec.Meta(min_length=1, max_length=255)] | None = None
    capacity: _Count | None = None
    force: bool = False
    plan: bool = False


class DiskDrain(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Begins to drain a disk, or cancels that. `force` accepts the risk. `plan` changes nothing."""

    cancel: bool = False
    force: bool = False
    plan: bool = False


class DiskRemoval(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Removes a disk that is drained or lost. `lose_chunks` accepts the risk. `plan` changes nothing."""

    lose_chunks: bool = False
    plan: bool = False


type DiskRequest = DiskSetting | DiskDrain | DiskRemoval


class DiskOutcome(Plan, frozen=True):
    """What was done to a disk, or would be done, in `lines` of text. A request with a `risk` is refused unless it
    accepts the risk."""

    lines: tuple[str, ...]


class CheckRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of `trilith check`. `read` is BUCKET[/PREFIX], or empty for all objects. An interrupted check with
    equal options is continued, unless `restart` is true."""

    read: Annotated[str, msgspec.Meta(max_length=1100, pattern=r"^([^./\x00][^\x00]*)?$")] | None = None
    repair: bool = False
    format: Literal["text", "json"] = "text"
    restart: bool | msgspec.UnsetType = msgspec.UNSET  # left out by default, because earlier releases refuse the field


type CheckState = Literal["ok", "differences", "incomplete"]


class CheckOutcome(msgspec.Struct, frozen=True):
    """The result of a check, with its `report` in the requested format. `notes` say, among other things, what an
    `incomplete` check could not compare."""

    state: CheckState
    report: str
    notes: tuple[str, ...]


class LatestCheck(msgspec.Struct, frozen=True):
    """The latest check that a host was asked for. It has no `request` if there was none. A check that has ended has an
    `outcome` or an `error`."""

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
    """A schedule of full backups. `state` is waiting, running, failed or paused. Without `keep`, all runs are kept."""

    destination: str
    every_s: int
    keep: int | None
    last_good: str | None
    next: str
    state: str


class ScheduleList(msgspec.Struct, frozen=True):
    """All schedules of full backups."""

    schedules: list[ListedSchedule]


class _InBackup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    destination: str
    run: str | None = None
    bucket: str = ""
    prefix: str = ""


class BackupLs(_InBackup, frozen=True):
    """One page of a folder in a full backup, or of its buckets. Without a `run`, that is the newest one."""

    after: str = ""


class BackupGet(_InBackup, frozen=True):
    """The options of `trilith backup get --into`. Without `into`, the objects return to their own bucket."""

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
    """A run, which is `whole` unless it is known to lack objects."""

    name: str
    time: str
    whole: bool


class BackupListing(msgspec.Struct, frozen=True):
    """The `entries` of one of the `runs`. If there are `more`, they come after the last key."""

    run: str
    runs: list[SavedRunFacts]
    entries: list[SavedObject]
    more: bool


class Unextracted(msgspec.Struct, frozen=True):
    """A key that could not be taken from a backup."""

    key: str
    code: str
    message: str


class Extracted(msgspec.Struct):
    """Counts the keys that were `restored`, were `present` already, kept something `newer` or different, were `deleted`
    at the time of the run, or have `failed`. `versions` with `size` bytes were written, and previous ones were
    `left_out`. The lists have the first 1,000 keys."""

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
    """The latest request to a host to bring objects back. It has no `request` if there was none. A restore that has
    ended has an `outcome` or an `error`."""

    request: BackupGet | None = None
    began_ms: int = 0
    running: bool = False
    outcome: Extracted | None = None
    error: str = ""
