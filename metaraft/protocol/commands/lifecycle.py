"""Lifecycle commands: set the rules of a bucket, expire or transition the versions that are due, and restore a version
from an archive class."""

from typing import ClassVar, Literal

import msgspec

from cluster.limits import KIB
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.results import ExpiriesApplied, ObjectRestored
from metaraft.protocol.slices import SLICES

RULES_BYTES_MAX = 960 * KIB
"""The maximum size of a bucket's encoded lifecycle rules. The rules must fit into one command; the value allows 980
bytes for each of S3's 1,000 rules."""

EXPIRIES_MAX = 250
"""The maximum number of lifecycle actions (`Expiry`) in one command, which bounds the time to apply the command."""

SCAN_RANGES_LEVEL = 6
"""The feature level from which a lifecycle scan can be divided into key ranges for several stewards. Below this level,
the steward that holds the lease runs all scans."""

SCAN_RANGES_MAX = 16
"""The maximum number of key ranges of one lifecycle scan. Each command of the scan rewrites the cursors of all
ranges."""

RESTORE_DAYS_MAX = 30_000
"""The maximum number of days for which an archived version can be restored, as in S3."""

COLDNESS = {
    "STANDARD": 0,
    "STANDARD_IA": 1,
    "INTELLIGENT_TIERING": 2,
    "ONEZONE_IA": 3,
    "GLACIER_IR": 4,
    "GLACIER": 5,
    "DEEP_ARCHIVE": 6,
}
"""The order in which rules move versions through storage classes (S3 User Guide, 'Supported transitions')."""

type Action = Literal["current", "noncurrent", "marker", "upload"]


def is_colder_storage_class(storage_class: str, than: str) -> bool:
    """Return whether a lifecycle rule may move a version from the class `than` to `storage_class`. Classes that are not
    in `COLDNESS` count as STANDARD."""
    return COLDNESS.get(storage_class, 0) > COLDNESS.get(than, 0)


def slice_of_scan_range(bucket_id: int, number: int, ranges: int) -> int:
    """Return the slice (partition of the background work) that key range `number`, out of `ranges`, of a bucket's
    lifecycle scan is assigned to. The steward that owns this slice scans the range."""
    return (bucket_id + number * SLICES // ranges) % SLICES


class SetLifecycle(Command[Done], frozen=True, tag="set_lifecycle"):
    """Replace the lifecycle rules of a bucket, or remove them if `rules` is None. The API defines their encoding.

    A scan of the bucket becomes due immediately. If `replaces` is not None, it must equal `Bucket.lifecycle`. Refused:
    NoSuchBucket, BadSetting (over `RULES_BYTES_MAX`), RulesChanged, InvalidStorageClass (one of the `classes` that the
    rules reference does not exist).
    """

    bucket: str
    rules: bytes | None
    replaces: int | None = None
    classes: tuple[str, ...] = ()

    level_min, heavy, grows = 3, False, False


class Expiry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One lifecycle action that is due at `due_ms`, with the preconditions that must still hold when it is applied.

    * `current`: delete the version `revision` like a DELETE without a version id, if the version is still current.
    * `noncurrent`: remove the version, if at least `newer` noncurrent versions are newer and the version `successor`
      still exists. The version's age was counted from the creation of that successor.
    * `marker`: remove the delete marker `revision`, if its key has no other version.
    * `upload`: abort the upload `upload_id`.

    A version must still have the `tags`. With a `storage_class`, a `current` or `noncurrent` version moves to that
    class instead, if the class exists and is colder than the version's class.
    """

    action: Action
    key: str
    due_ms: int
    revision: int = 0
    tags: dict[str, str] = {}
    successor: int = 0
    newer: int = 0
    upload_id: bytes = b""
    storage_class: str = ""


class ScanStep(msgspec.Struct, frozen=True, array_like=True):
    """The progress of one step of the lifecycle scan that started at `began_ms`.

    The step examined `rows` rows, and skipped `locked` of them because of object lock. The scan continues at `cursor`,
    or is complete if that is None. If `ranges` is set, the rest of the scan is divided into key ranges that start at
    these cursors.
    """

    began_ms: int
    rows: int
    cursor: bytes | None
    locked: int = 0
    ranges: tuple[bytes, ...] = ()

    added: ClassVar = {"ranges": SCAN_RANGES_LEVEL}


class ApplyExpiries(Command[ExpiriesApplied], frozen=True, tag="expire"):
    """Apply up to `EXPIRIES_MAX` lifecycle actions in order, and store the `step` of the scan that found them.

    An action is skipped if it is not certainly due yet, if one of its preconditions has changed, or if it would remove
    a locked version. `lifecycle` identifies the rules, as in `Bucket`. Refused: NoSuchBucket, RulesChanged, BadCommand,
    StaleSteward.

    With a `range_number`, the step belongs to that range of a divided scan, and `epoch` is the epoch of the steward's
    share. The command is then also refused (RulesChanged) if the range is finished, or belongs to another share. A step
    without a `range_number` cancels the division into ranges.
    """

    bucket: str
    lifecycle: int
    expiries: tuple[Expiry, ...]
    step: ScanStep | None = None
    epoch: int = 0
    range_number: int | None = None

    level_min, heavy, grows = 3, True, False
    added: ClassVar = {"range_number": SCAN_RANGES_LEVEL}

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(expiry.key for expiry in self.expiries)


class RestoreObject(Command[ObjectRestored], frozen=True, tag="restore_object"):
    """Temporarily make an archived version readable: the current version, or the version `which`.

    The version stays readable until the midnight after `days` days, each of which lasts `day_ms`. This replaces the
    expiry of an earlier restore. Refused: InvalidObjectState (the version is not archived), BadCommand, and the
    refusals of `SetTags`.
    """

    bucket: str
    key: str
    days: int
    day_ms: int
    which: VersionSelector | None = None

    level_min, heavy, grows = 3, False, False  # clients must be able to read their data even if a disk is full

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


type LifecycleCommand = SetLifecycle | ApplyExpiries | RestoreObject
