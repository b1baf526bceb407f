"""The JSON of a bucket's snapshots and history. Times are in ISO 8601, UTC."""

from typing import Annotated, Literal

import msgspec

from api.protocols.rest.schema import ObjectEntry

type Count = Annotated[int, msgspec.Meta(ge=1, le=2**40)]


class NewSnapshot(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that takes a snapshot."""

    label: str


class SnapshotEntry(msgspec.Struct):
    """A snapshot. `alias` is the name of the read-only bucket that shows it. The bucket had `objects` with `bytes`
    then. Of those, `held_objects` with `held_bytes` are in no other snapshot and have left the bucket."""

    label: str
    alias: str
    created: str
    scheduled: bool
    objects: int
    bytes: int
    held_objects: int = 0
    held_bytes: int = 0


class NewHistory(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that sets for how many seconds a bucket keeps every state."""

    window_s: Count


class History(msgspec.Struct):
    """A bucket keeps every state for `window_s` seconds. `since` is the earliest time that it can show."""

    window_s: int
    since: str


class Schedule(msgspec.Struct, forbid_unknown_fields=True):
    """Takes a snapshot every `every_s` seconds, and removes all of its own but the newest `keep`."""

    every_s: Count
    keep: Count


class NewSchedules(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that replaces all schedules of a bucket."""

    schedules: list[Schedule]


class Past(msgspec.Struct):
    """The snapshots and history of a bucket, with the oldest snapshot first. `kept_objects` with `kept_bytes` have left
    the bucket and are still stored; while it is `freeing`, some of them are no longer needed."""

    snapshots: list[SnapshotEntry]
    schedules: list[Schedule]
    history: History | None
    kept_objects: int
    kept_bytes: int
    freeing: bool


class Alias(msgspec.Struct):
    """The name of the read-only bucket that shows a bucket as of `time`."""

    alias: str
    time: str


class Difference(msgspec.Struct):
    """A key whose current object differs between two points. `old` or `new` is null where it has none."""

    key: str
    change: Literal["added", "changed", "deleted"]
    old: ObjectEntry | None
    new: ObjectEntry | None


class DifferencePage(msgspec.Struct):
    """One page of differences. It may be short or empty although a `cursor` follows."""

    differences: list[Difference]
    cursor: str | None


class KeyErased(msgspec.Struct):
    """How many previous versions were erased. If `more` are left, send the request again."""

    versions: int
    more: bool
