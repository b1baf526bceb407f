"""Commands of lifecycle: set the rules of a bucket, expire or move what is due, and restore from an archive."""

from typing import ClassVar, Literal

import msgspec

from cluster.limits import KIB
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Which
from metaraft.protocol.results import Expired, Restored
from metaraft.protocol.slices import SLICES

RULES_BYTES_MAX = 960 * KIB
"""The encoded rules of a bucket. They fit into one command, and leave 980 bytes for each of S3's 1,000 rules."""

EXPIRIES_MAX = 250
"""Expiries in one command, which bounds the time to apply it."""

RANGES_LEVEL = 6
"""Below this level the holder of the steward's lease does all scans alone."""

RANGES_MAX = 16
"""The ranges of one scan. Each command of the scan rewrites the cursors of all of them."""

NEWER_VERSIONS_MAX = 100
"""The most noncurrent versions that a rule may keep (S3: NewerNoncurrentVersions). Apply counts them for an expiry."""

RESTORE_DAYS_MAX = 30_000
"""The longest time for which a version is restored, as in S3."""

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


def is_colder(storage_class: str, than: str) -> bool:
    """Whether a rule may move a version from the class `than` to `storage_class`. Other classes count as STANDARD."""
    return COLDNESS.get(storage_class, 0) > COLDNESS.get(than, 0)


def slice_of_range(bucket_id: int, number: int, ranges: int) -> int:
    """The slice whose holder scans the range `number` of this many `ranges`."""
    return (bucket_id + number * SLICES // ranges) % SLICES


class SetLifecycle(Command[Done], frozen=True, tag="set_lifecycle"):
    """Replace the lifecycle rules of a bucket (their encoding is defined by the API), or remove them (None).

    A scan of the bucket is due at once. Unless `replaces` is None, it must equal `Bucket.lifecycle`. Refused:
    NoSuchBucket, BadSetting (over `RULES_BYTES_MAX`), RulesChanged, InvalidStorageClass (one of the `classes` that the
    rules name does not exist).
    """

    bucket: str
    rules: bytes | None
    replaces: int | None = None
    classes: tuple[str, ...] = ()

    level_min, heavy = 3, False

    @property
    def grows(self) -> bool:
        return self.rules is not None


class Expiry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One thing that a rule ends at `due_ms`, with the facts that this depends on.

    * `current`: the version `revision` is deleted as by a client that names no version, if it is still current.
    * `noncurrent`: the version is removed, if the newer version `successor` still exists, from whose creation its age
      was counted, and if at least `newer` noncurrent versions are newer.
    * `marker`: the delete marker `revision` is removed, if its key has no other version.
    * `upload`: the upload `upload_id` is aborted.

    A version must still have the `tags`. With a `storage_class`, a `current` or `noncurrent` version moves to that
    class instead, if the class exists and is colder than its own.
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
    """The scan that began at `began_ms` has examined `rows` more rows, and has itself skipped `locked` of them. It
    continues at `cursor`, or is complete. With `ranges`, the rest of the scan is divided, and these are the cursors."""

    began_ms: int
    rows: int
    cursor: bytes | None
    locked: int = 0
    ranges: tuple[bytes, ...] = ()

    added: ClassVar = {"ranges": RANGES_LEVEL}


class Expire(Command[Expired], frozen=True, tag="expire"):
    """Apply up to `EXPIRIES_MAX` expiries in order, and store the `step` of the scan that found them.

    An expiry is skipped if its time has not certainly come, if one of its facts has changed, or if it would remove
    a locked version. `lifecycle` names the rules, as in `Bucket`. Refused: NoSuchBucket, RulesChanged, BadCommand;
    StaleSteward.

    With a `range_number`, the step belongs to that range of a divided scan, and `epoch` is that of a share. The command
    is then also refused (RulesChanged) if the range has ended, or is in another share. A step without that number ends
    the division.
    """

    bucket: str
    lifecycle: int
    expiries: tuple[Expiry, ...]
    step: ScanStep | None = None
    epoch: int = 0
    range_number: int | None = None

    level_min, heavy, grows = 3, True, False
    added: ClassVar = {"range_number": RANGES_LEVEL}

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return tuple(expiry.key for expiry in self.expiries)


class RestoreObject(Command[Restored], frozen=True, tag="restore_object"):
    """Make the current version, or the version `which`, readable in its archive until the midnight after `days` days of
    `day_ms`. This replaces an earlier end. Refused: as SetTags, InvalidObjectState (not in an archive), BadCommand."""

    bucket: str
    key: str
    days: int
    day_ms: int
    which: Which | None = None

    level_min, heavy, grows = 3, False, False  # a full disk must not keep a client from its data

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


type LifecycleCommand = SetLifecycle | Expire | RestoreObject
