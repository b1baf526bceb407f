"""Decides when a mirror needs a new base, and whether a drive has space for it. Does no I/O.

No command renews a base, because an old base with the entries after it is as current as a new one, and the scrub
detects damage.
"""

import math
import time

from cluster.limits import CHUNK_BYTES, MIB
from metaraft.mirror.drive import MirrorDrive
from metaraft.mirror.host import MirrorHost
from metaraft.mirror.writer import (
    MirrorWriter,
)

ENTRIES_BYTES_MIN = 64 * MIB
"""A metadata mirror gets a new full copy of the database only once its log entries reach this size, however small the
database is."""

ERASURE_DELAY_S_MIN, ERASURE_DELAY_S_MAX = 900.0, 12 * 3600.0
ERASURE_DELAY_COPIES = 100
"""After a command erases data, the metadata mirror still contains that data until it gets a new full copy of the
database. This is the delay before that copy, as a multiple of the time that a full copy takes.

The delay lets one copy cover additional erasures, and is bounded by `ERASURE_DELAY_S_MIN` and `ERASURE_DELAY_S_MAX`.
The stored results of commands may mention the erased data, but they expire before the minimum delay ends.
"""

ASSUMED_COPY_BYTES_PER_S = 64 * MIB
"""The assumed speed of a database copy, unless `limits.snapshot_bytes_per_s` is set. It determines how soon after a
command erases data the metadata mirror is replaced by a new full copy without that data."""

SPARE_SEGMENTS, SPARE_SHARE = 4, 16
"""These limit the bytes of log entries that a small metadata mirror on the member's own drive may collect before it
gets a new full copy of the database.

Making a copy on that drive slows down requests, so it is postponed: the entries may grow to `SPARE_SEGMENTS` journal
segments, but to at most 1/`SPARE_SHARE` of the free space.
"""

MIRROR_SPACE_FACTOR = 2
"""The free space that a new mirror needs, as a multiple of the database's size. The mirror's log entries grow as large
as its copy of the database."""


def reason_for_new_base(host: MirrorHost, mirror: MirrorWriter) -> str:
    """Return the reason for the log, or the empty string if the mirror can keep its base.

    * `erased`: a key was erased, or an object was encrypted, and the delay for that has passed.
    * `format`: the mirror has an `entries` file, and all members are on this host.
    * `outgrown`: the entries are larger than the base, and above a minimum size.

    The keeper also logs `missing` if there is no mirror that it can continue, as after damage or a Raft snapshot, and
    `moved` if the mirror's disk is full or drained, or another drive has fewer mirrors.
    """
    copy_s = mirror.base_bytes / (host.config.limits.snapshot_bytes_per_s or ASSUMED_COPY_BYTES_PER_S)
    wait_s = min(max(ERASURE_DELAY_COPIES * copy_s, ERASURE_DELAY_S_MIN), ERASURE_DELAY_S_MAX)
    if mirror.metadata.erased_s is not None and abs(time.time() - mirror.metadata.erased_s) >= wait_s:
        return "erased"
    if host.has_all_members and not mirror.offset:
        return "format"
    bytes_min = (
        _log_bytes_max_on_own_drive(host, mirror.drive)
        if host.is_members_own_drive(mirror.drive)
        else ENTRIES_BYTES_MIN
    )
    return "outgrown" if mirror.end.size > max(mirror.base_bytes, bytes_min) else ""


def describe_drive_problem(host: MirrorHost, drive: MirrorDrive, *, for_base: bool, freed_bytes: int = 0) -> str:
    """Return why a drive cannot store a new mirror (`for_base`) or keep its current one, or the empty string if it
    can."""
    if drive.last_scan is None or not drive.is_usable:
        return f"{drive.name}: {drive.problem}"
    needed = (
        host.config.limits.disk_reserve_bytes + CHUNK_BYTES + for_base * MIRROR_SPACE_FACTOR * host.store.used_bytes
    )
    # The disk's reserved space is meant for the metadata, so a mirror on the member's own drive may use it.
    if host.is_members_own_drive(drive):
        needed = for_base * (CHUNK_BYTES + host.store.tree_bytes)
    lacks_space = drive.last_scan.free_bytes + freed_bytes < needed
    return f"{drive.name} has less than {math.ceil(needed / MIB)} MiB free" * lacks_space


def _log_bytes_max_on_own_drive(host: MirrorHost, drive: MirrorDrive) -> int:
    free_bytes = 0 if drive.last_scan is None else drive.last_scan.free_bytes
    return min(SPARE_SEGMENTS * host.config.limits.journal_segment_bytes, max(MIB, free_bytes // SPARE_SHARE))
