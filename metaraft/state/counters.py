"""Write-back cache of the rows that most commands need: counters, disks and buckets.

Counters that change with every command (revision, usage) are written once per transaction, by `flush`; the rows are
consistent only after it. The cache stays valid because only the state machine writes rows.
"""

import msgspec

from metaraft.protocol.envelope import Envelope
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.model import Bucket, Disk, Scheme, Usage, Version
from metaraft.protocol.results import Failed, refused
from metaraft.protocol.zones import Zones
from metaraft.rows.encoding import encode_row
from metaraft.rows.feeds import FeedCache
from metaraft.rows.lookups import access_changes, all_disks, bucket_row, decode_bucket
from metaraft.rows.quotas import bucket_quota_key, quotas_of
from metaraft.rows.savings import compression_saving_key
from metaraft.rows.schema import (
    ACCESS_CHANGES_KEY,
    DISK_ID_BYTES,
    STATE_KEY,
    BucketNameRow,
    Kind,
    Rows,
    Space,
    State,
    bucket_key,
    bucket_name_key,
    disk_key,
    kind_prefix,
    owner_usage_key,
    prefix_range_end,
    space_key,
)

OWNER_BYTES_MAX = 255
"""The maximum length of an owner's name in UTF-8. The name is part of a row's key, so its length must be limited."""

_BUCKETS_CACHED_MAX = 4096

_decode_state = msgspec.msgpack.Decoder(State).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode
_decode_usage = msgspec.msgpack.Decoder(Usage).decode
_encode = msgspec.msgpack.Encoder().encode
_NO_USAGE = Usage()


def no_such_bucket(name: str) -> Failed:
    """Return the error NoSuchBucket for a bucket name."""
    return refused("NoSuchBucket", f"there is no bucket {name!r}")


class Counters:
    """The working state of the state machine: `rows`, with a write-back cache of the counters, disks and buckets in
    them."""

    envelope: Envelope
    """The command that is being applied."""

    has_woken_stewards = False
    """Whether the last `RenewShare` command (a steward's lease renewal) woke another steward that was idle. The value
    is not stored in any row."""

    def __init__(self, rows: Rows) -> None:
        self.rows = rows
        self.disks = {disk.disk_id: disk for disk in all_disks(rows)}
        self.zones = Zones.from_disks(self.disks.values())
        self.durable_placements: dict[tuple[Scheme, tuple[bytes, ...], int], bytes] = {}
        """Caches the combinations of scheme, holders and feature level that were found durable with the current
        `zones`. The values are the `scheme_bytes` of the scheme."""
        self.load()

    def load(self) -> None:
        """Reload all cached values except the disks from the rows, and discard the changes that have not been
        flushed."""
        rows = self.rows
        state = rows.get(STATE_KEY)
        self.state = State() if state is None else _decode_state(state)
        start = kind_prefix(Kind.SPACE)
        spaces = rows.scan(start, prefix_range_end(start))
        self.spaces = {int.from_bytes(key[1:], "big"): _decode_space(value) for key, value in spaces}
        self.access_changes = self._stored_changes = access_changes(rows)
        self.feeds = FeedCache(rows)
        self._changed_spaces: set[int] = set()
        self._usage: dict[tuple[int, int, str], list[int]] = {}
        self._usage_row_changes: dict[bytes, list[int]] = {}
        self._buckets: dict[str, Bucket | None] = {}

    def next_revision(self, space: int) -> int:
        """Increment the metadata revision of a space (a partition of the metadata) for a new mutation, and return
        it."""
        row = self.spaces[space]
        row.revision += 1
        self._changed_spaces.add(space)
        return row.revision

    def revision(self, space: int) -> int:
        """Return the newest metadata revision of a space (a partition of the metadata)."""
        return self.spaces[space].revision

    def bump_access_revision(self) -> None:
        """Increment the access revision (the version of the access rules), because the current command changes access
        rules.

        The state machine calls `record_access_changes` after the command.
        """
        if self.state.level >= 2:
            self.state.access_revision += 1

    def record_access_changes(self, subjects: Subjects) -> None:
        """Record whose access rules the current command has changed, such as a user's or a bucket's.

        The access revision advances by one for each subject.
        """
        if subjects and self.state.level >= 3:
            self.state.access_revision = self.access_changes.revision + len(subjects)
        else:
            subjects = ()
        self.access_changes = self.access_changes.extended_to_revision(self.state.access_revision, subjects)

    def horizon(self, space: int) -> int:
        """Return the garbage collection horizon of a space (metadata partition): the revision below which unreferenced
        chunks may be deleted.

        A disk's acknowledgement of a stored chunk is invalid if its `seen` revision is below the horizon.
        """
        return self.spaces[space].horizon

    def raise_gc_horizon(self, space: int, horizon: int) -> None:
        """Raise the garbage collection horizon (the revision below which unreferenced chunks may be deleted) of a
        metadata partition (space) to `horizon`. A lower value has no effect."""
        row = self.spaces[space]
        row.horizon = max(row.horizon, horizon)
        self._changed_spaces.add(space)

    def bucket(self, name: str) -> Bucket | None:
        """Return the bucket with this name, in any space (metadata partition), or None."""
        if name not in self._buckets:
            row = bucket_row(self.rows, name)
            if len(self._buckets) >= _BUCKETS_CACHED_MAX:
                self._buckets.clear()
            self._buckets[name] = None if row is None else decode_bucket(row)
        return self._buckets[name]

    def bucket_in_space(self, space: int, name: str, bucket_id: int | None = None) -> Bucket | Failed:
        """Return the bucket with this name in a space (metadata partition).

        Returns the error NoSuchBucket if there is none, or if `bucket_id` is given and the bucket has another id.
        """
        bucket = self._buckets.get(name) or self.bucket(name)
        if bucket is None or bucket.space != space or bucket_id not in (None, bucket.bucket_id):
            return no_such_bucket(name)
        return bucket

    def add_bucket(self, bucket: Bucket) -> None:
        """Insert the row of a new bucket, and the row that maps its name to its id."""
        self.rows.insert(bucket_name_key(bucket.name), encode_row(BucketNameRow(bucket.space, bucket.bucket_id)))
        self.rows.insert(bucket_key(bucket.space, bucket.bucket_id), encode_row(bucket))
        self.state.next_bucket_id += 1
        self.state.buckets += 1
        self.bump_access_revision()
        self._buckets.pop(bucket.name, None)

    def put_bucket(self, bucket: Bucket) -> None:
        """Overwrite the row of an existing bucket."""
        self.rows.put(bucket_key(bucket.space, bucket.bucket_id), encode_row(bucket))
        self._buckets.pop(bucket.name, None)

    def drop_bucket(self, bucket: Bucket) -> None:
        """Delete the rows of a bucket, of its name and of its quota."""
        if self.rows.get(bucket_quota_key(bucket)) is not None:
            self.rows.delete(bucket_quota_key(bucket))
        self.rows.delete(bucket_name_key(bucket.name))
        self.rows.delete(bucket_key(bucket.space, bucket.bucket_id))
        self.state.buckets -= 1
        self.bump_access_revision()
        self._buckets.pop(bucket.name, None)

    def put_disk(self, disk: Disk) -> None:
        """Insert or overwrite the row of a disk."""
        assert len(disk.disk_id) == DISK_ID_BYTES, "the command checks it"
        self.rows.put(disk_key(disk.disk_id), encode_row(disk))
        self.disks[disk.disk_id] = disk
        self.state.host_changes += self.state.level >= 3
        self.zones, self.durable_placements = Zones.from_disks(self.disks.values()), {}

    def is_disk_registered(self, disk_id: bytes) -> bool:
        """Return whether a disk is registered and not removed. Only replicas and acknowledgements of such disks
        count."""
        disk = self.disks.get(disk_id)
        return disk is not None and disk.state != "removed"

    def add_usage(self, bucket: Bucket, owner: str, size: int, objects: int) -> None:
        """Add bytes and objects, which may be negative, to the usage of a bucket and of an owner."""
        counted = self._usage.setdefault((bucket.space, bucket.bucket_id, owner), [0, 0])
        counted[0] += size
        counted[1] += objects
        if bucket.limited:
            self.charge_quotas(bucket, size, objects)

    def add_to_usage_row(self, key: bytes, size: int, objects: int) -> None:
        """Add bytes and objects, which may be negative, to the usage total in the row `key`.

        The row has the total of the versions that snapshots preserve (KEPT), of restored versions that share their
        content (TWIN), or of the bytes that compression saves (SAVING).
        """
        counted = self._usage_row_changes.setdefault(key, [0, 0])
        counted[0] += size
        counted[1] += objects

    def add_compression_saving(self, bucket: Bucket, version: Version, sign: int) -> None:
        """Add the bytes that compression saves in a version to the totals of its bucket and of its space (metadata
        partition). If `sign` is -1, subtract them."""
        if saved_bytes := version.saved_bytes:
            for bucket_id in (bucket.bucket_id, None):
                self.add_to_usage_row(compression_saving_key(bucket.space, bucket_id), sign * saved_bytes, 0)

    def charge_quotas(self, bucket: Bucket, size: int, objects: int = 0) -> None:
        """Add bytes and objects, which may be negative, to the usage of the quotas that apply to a bucket."""
        for key, quota in quotas_of(self.rows, bucket):
            used = Usage(quota.used.bytes + size, quota.used.objects + objects)
            self.rows.put(key, encode_row(msgspec.structs.replace(quota, used=used)))

    def flush(self) -> None:
        """Write the counters that changed since the last flush."""
        rows = self.rows
        for space in sorted(self._changed_spaces):
            rows.put(space_key(space), encode_row(self.spaces[space]))
        self._changed_spaces.clear()
        for (space, bucket_id, owner), (size, objects) in self._usage.items():
            self._write_usage(bucket_key(space, bucket_id, Kind.BUCKET_USAGE), size, objects)
            self._write_usage(owner_usage_key(space, owner), size, objects)
        self._usage.clear()
        for key, (size, objects) in self._usage_row_changes.items():
            self._write_usage(key, size, objects)
        self._usage_row_changes.clear()
        self.feeds.flush()
        if self.access_changes is not self._stored_changes and self.state.level >= 3:
            rows.put(ACCESS_CHANGES_KEY, _encode(self.access_changes.subjects))
            self._stored_changes = self.access_changes
        rows.put(STATE_KEY, encode_row(self.state))

    def _write_usage(self, key: bytes, size: int, objects: int) -> None:
        row = self.rows.get(key)
        before = _NO_USAGE if row is None else _decode_usage(row)
        after = Usage(before.bytes + size, before.objects + objects)
        assert min(after.bytes, after.objects) >= 0, "only what was added is removed"
        if after != _NO_USAGE:
            self.rows.put(key, encode_row(after))
        elif row is not None:
            self.rows.delete(key)
