"""The values of bucket snapshots and of the history: points, snapshots, schedules and aliases. Pure.

Times are dates in milliseconds since the epoch. An alias is the name under which a point is a read-only bucket.

An alias has the bucket's id, and a snapshot's revision or a time. Ids and revisions are never reused, so an alias never
names anything else. S3 reserves the suffix for the aliases of access points, so no new bucket can have such a name.

Queries that read objects, and the sources of copies, take an alias in place of a bucket's name.
"""

import re

import msgspec

from metaraft.protocol.model import Bucket, Usage

SNAPSHOTS_MAX = 1000
"""Snapshots of one bucket, with those that its schedules may keep. One query lists them all."""

SCHEDULES_MAX = 8
"""Schedules of one bucket."""

HISTORY_MS_MAX = 3650 * 86_400_000
"""The longest history, and the longest period of a schedule: ten years."""

LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""A label has no colon, so no time of day is a label."""

SCHEDULED = "auto-"
"""The labels of the snapshots that schedules and inventories take start with this, and no others do."""


class Point(msgspec.Struct, frozen=True, omit_defaults=True):
    """A place in a bucket's snapshots or history: a snapshot by its `label` or its `revision`, or else a time in the
    history. The state at a time includes the changes of that millisecond."""

    revision: int = 0
    label: str = ""
    time_ms: int = 0


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """A named revision of a bucket. `usage` is what the bucket had then. `every_ms` is the period of the schedule that
    took it, or 0."""

    label: str
    revision: int
    created_ms: int
    usage: Usage
    every_ms: int = 0


class Schedule(msgspec.Struct, frozen=True, array_like=True):
    """Takes one snapshot in each period of `every_ms` since the epoch, and removes all but its newest `keep`."""

    every_ms: int
    keep: int


SUFFIX = "-s3alias"

_CHARACTERS_MAX = 63
_ALIAS = re.compile(rf"[a-z0-9-]+-b(\d{{1,19}})-([rt])(\d{{1,19}}){SUFFIX}", re.ASCII)
_RESERVED_START = re.compile(r"(?=(sthree|amzn-s3-demo)(-|$))")


def alias_of(bucket: Bucket, point: Point) -> str:
    """The alias of a point that has a revision or a time: `photos-b7-r1042-s3alias`. It has no dots, so that a wildcard
    certificate covers it in a host name."""
    assert not point.label, "a label may name another snapshot later"
    place = f"r{point.revision}" if point.revision else f"t{point.time_ms}"
    tail = f"-b{bucket.bucket_id}-{place}{SUFFIX}"
    stem = re.sub(r"[^a-z0-9]+", "-", bucket.name)[: _CHARACTERS_MAX - len(tail)]
    if _RESERVED_START.match(stem):
        stem = f"a{stem}"[: _CHARACTERS_MAX - len(tail)]
    return stem.rstrip("-") + tail


def parse_alias(name: str) -> tuple[int, Point] | None:
    """The bucket id and the point in a name that has the form of an alias, or else None. The name is an alias only if
    `alias_of` returns it for that bucket."""
    match = _ALIAS.fullmatch(name) if len(name) <= _CHARACTERS_MAX and name.endswith(SUFFIX) else None
    if match is None:
        return None
    number = int(match[3])
    return int(match[1]), Point(revision=number) if match[2] == "r" else Point(time_ms=number)
