"""Data types for bucket snapshots and bucket history: points, snapshots, schedules and aliases. Does no I/O.

A point is a past state of a bucket. An alias is a bucket name under which clients can read that state. Times are
milliseconds since the Unix epoch.

An alias contains the bucket's id, and either a snapshot's revision or a time. Ids and revisions are never reused, so an
alias always refers to the same state. S3 reserves the suffix for the aliases of access points, so no new bucket can
have such a name.

Queries that read objects, and the sources of copies, accept an alias instead of a bucket name.
"""

import re

import msgspec

from metaraft.protocol.model import Bucket, Usage

SNAPSHOTS_MAX = 1000
"""The maximum number of snapshots of one bucket, including the snapshots that its schedules may keep. A single query
must be able to list them all."""

SCHEDULES_MAX = 8
"""The maximum number of snapshot schedules of one bucket."""

HISTORY_MS_MAX = 3650 * 86_400_000
"""The maximum length of a bucket's history, and the maximum period of a snapshot schedule: ten years."""

LABEL_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""The syntax of a snapshot label. It excludes colons, so a time of day cannot be mistaken for a label."""

SCHEDULED_LABEL_PREFIX = "auto-"
"""The label prefix that is reserved for snapshots created by schedules and inventory reports."""


class Point(msgspec.Struct, frozen=True, omit_defaults=True):
    """Identifies a past state of a bucket: a snapshot by its `label` or `revision`, or otherwise a time in the bucket's
    history. The state at a time includes the changes made in that millisecond."""

    revision: int = 0
    label: str = ""
    time_ms: int = 0


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """A named revision of a bucket. `usage` is the bucket's usage at that revision. `every_ms` is the period of the
    schedule that created the snapshot, or 0 if no schedule did."""

    label: str
    revision: int
    created_ms: int
    usage: Usage
    every_ms: int = 0


class Schedule(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot schedule. It creates one snapshot in each period of `every_ms`, counted from the Unix epoch, and keeps
    only its newest `keep` snapshots."""

    every_ms: int
    keep: int


ALIAS_SUFFIX = "-s3alias"

_ALIAS_CHARACTERS_MAX = 63
_ALIAS = re.compile(rf"[a-z0-9-]+-b(\d{{1,19}})-([rt])(\d{{1,19}}){ALIAS_SUFFIX}", re.ASCII)
_RESERVED_START = re.compile(r"(?=(sthree|amzn-s3-demo)(-|$))")


def bucket_alias_for_past_state(bucket: Bucket, point: Point) -> str:
    """Return the read-only bucket name for a past state, such as `photos-b7-r1042-s3alias`. `point` must have a
    revision or a time. The name has no dots, so that a wildcard certificate covers it in a host name."""
    assert not point.label, "a label may name another snapshot later"
    point_text = f"r{point.revision}" if point.revision else f"t{point.time_ms}"
    tail = f"-b{bucket.bucket_id}-{point_text}{ALIAS_SUFFIX}"
    stem = re.sub(r"[^a-z0-9]+", "-", bucket.name)[: _ALIAS_CHARACTERS_MAX - len(tail)]
    if _RESERVED_START.match(stem):
        stem = f"a{stem}"[: _ALIAS_CHARACTERS_MAX - len(tail)]
    return stem.rstrip("-") + tail


def parse_alias(name: str) -> tuple[int, Point] | None:
    """Return the bucket id and the past state (snapshot or time) that a read-only bucket alias encodes, or None if
    `name` does not have the form of an alias. The name is a valid alias only if `bucket_alias_for_past_state` returns
    the same name for that bucket."""
    match = _ALIAS.fullmatch(name) if len(name) <= _ALIAS_CHARACTERS_MAX and name.endswith(ALIAS_SUFFIX) else None
    if match is None:
        return None
    number = int(match[3])
    return int(match[1]), Point(revision=number) if match[2] == "r" else Point(time_ms=number)
