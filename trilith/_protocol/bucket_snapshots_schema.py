"""The JSON types for a bucket's snapshots and history. Times are in ISO 8601, UTC."""

from typing import Annotated, Literal

import msgspec

from trilith._protocol.schema import ObjectEntry

type Count = Annotated[int, msgspec.Meta(ge=1, le=2**40)]


class NewSnapshot(msgspec.Struct, forbid_unknown_fields=True):
    """The request body for taking a snapshot."""

    label: str


class SnapshotEntry(msgspec.Struct):
    """A bucket snapshot. `alias` is the name of the read-only bucket that shows it. `objects` and `bytes` are the
    bucket's usage at that time. `held_objects` and `held_bytes` count the data that has left the bucket and is in no
    other snapshot."""

    label: str
    alias: str
    created: str
    scheduled: bool
    objects: int
    bytes: int
    held_objects: int = 0
    held_bytes: int = 0


class NewHistory(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that sets for how many seconds a bucket keeps its history."""

    window_s: Count


class History(msgspec.Struct):
    """The history of a bucket. Every state is kept for `window_s` seconds, and `since` is the earliest time that is
    available."""

    window_s: int
    since: str


class Schedule(msgspec.Struct, forbid_unknown_fields=True):
    """A snapshot schedule. It takes a snapshot every `every_s` seconds, and keeps only its newest `keep` snapshots."""

    every_s: Count
    keep: Count


class NewSchedules(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that replaces all snapshot schedules of a bucket."""

    schedules: list[Schedule]


class Past(msgspec.Struct):
    """The snapshots (oldest first), schedules and history of a bucket. `kept_objects` and `kept_bytes` count the data
    that has left the bucket but is still stored. While `freeing` is true, some of that data is waiting to be freed."""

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
    """A key whose object differs between two points in time. `old` or `new` is null if the key had no object at that
    point."""

    key: str
    change: Literal["added", "changed", "deleted"]
    old: ObjectEntry | None
    new: ObjectEntry | None


class DifferencePage(msgspec.Struct):
    """One page of differences. If `cursor` is set, more pages follow, even if this page is empty."""

    differences: list[Difference]
    cursor: str | None


class KeyErased(msgspec.Struct):
    """The number of previous versions that were erased. If `more` is true, send the request again to erase the rest."""

    versions: int
    more: bool
