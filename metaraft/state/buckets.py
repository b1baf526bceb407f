"""Commands on buckets and their settings. Pure: see `metaraft.state.machine`.

Rules for a change of a bucket's scheme:
* New chunks get the new scheme at once. CONVERSION rows say which versions and uploads may have another one, and
  `convert` moves their references, a bounded number at a time. At each step every reference is counted exactly once.
* Whatever enters a bucket with another scheme gets a CONVERSION row of its own: an object whose data was stored before
  the change, a copy from another bucket, a completed upload. Parts are converted with their upload, or when it is
  completed.
* Versions in several buckets may share the parts of a completed upload. These keep the scheme with the most replicas,
  until only one bucket has them and is converted.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import islice

import msgspec

from cluster.limits import KIB
from metaraft.protocol.commands import Convert, CreateBucket, DeleteBucket, SetBucketSetting, SetScheme, SetVersioning
from metaraft.protocol.iam.model import ACCESS_SETTINGS
from metaraft.protocol.model import COPIES_MAX, Assembled, Bucket, ChunkRef, Part, Parts, Replicated, Scheme, Version
from metaraft.protocol.results import BucketDone, Converted, Done, Failed, Result, refused
from metaraft.rows.lookups import decode_bucket, decode_part_chunks, decode_part_head
from metaraft.rows.schema import (
    REVISION_MAX,
    UPLOAD_ID_BYTES,
    Conversion,
    Kind,
    bucket_key,
    conversion_bucket,
    conversion_key,
    part_key,
    part_number,
    parts_key,
    scheme_bytes,
    setting_key,
    space_key,
    successor,
)
from metaraft.state.chunks import ROWS_MAX, count_references, move_references
from metaraft.state.counters import Counters, encode, encode_with_acl
from metaraft.state.disks import note_grown
from metaraft.state.parts import open_uploads
from metaraft.state.trash import find_assembly
from metaraft.state.uploads import end_upload
from metaraft.state.versions import invalid_owner

BUCKET_NAME_BYTES_MAX = 63
"""S3's 'Bucket naming rules'. The other rules are checked before a command enters the log."""

BUCKETS_MAX = 10_000
"""Buckets of a cluster. A constant, because configuration must not affect how entries are applied."""

SETTINGS_MAX = 64
"""Settings of one bucket: far more than there are kinds (chosen)."""

SETTING_NAME_BYTES_MAX = 64
SETTING_BYTES_MAX = 64 * KIB
"""S3's largest settings are a CORS configuration of 64 KB and a bucket policy of 20 KB."""

REGION_BYTES_MAX = 63
"""Region names are labels in host names."""

UPLOADS_ENDED_MAX = 1000
"""Uploads that one command deletes together with their bucket, which bounds the time to apply it."""

_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_conversion = msgspec.msgpack.Decoder(Conversion).decode

_CONTENTS = ((Kind.VERSION, "versions or delete markers"), (Kind.UPLOAD, "uploads under way"))


def create_bucket(counters: Counters, space: int, command: CreateBucket) -> Result:
    """Create a bucket with a new id."""
    size = len(command.name.encode())
    if not 0 < size <= BUCKET_NAME_BYTES_MAX or "\x00" in command.name:
        message = f"a bucket name has 1 to {BUCKET_NAME_BYTES_MAX} bytes without NUL, {command.name!r} has {size}"
        return refused("InvalidBucketName", message)
    failed = invalid_owner(command.owner)
    if failed is not None:
        return failed
    reason = _invalid_scheme(command.scheme)
    if reason is not None:
        return refused("InvalidScheme", reason)
    if len(command.region.encode()) > REGION_BYTES_MAX:
        return refused("InvalidRegion", f"a region's name has at most {REGION_BYTES_MAX} bytes")
    if counters.bucket(command.name) is not None:
        return refused("BucketAlreadyExists", f"there is a bucket {command.name!r} already")
    state = counters.state
    if state.buckets >= BUCKETS_MAX:
        return refused("TooManyBuckets", f"there are {state.buckets} buckets; at most {BUCKETS_MAX} are possible")
    counters.revise(space)
    bucket = Bucket(
        name=command.name,
        bucket_id=state.next_bucket_id,
        space=space,
        created_ms=state.state_time_ms,
        owner=command.owner,
        scheme=command.scheme,
        region=command.region,
    )
    counters.add_bucket(bucket)
    return BucketDone(bucket)


def _invalid_scheme(scheme: Scheme) -> str | None:
    if not isinstance(scheme, Replicated):
        return "only whole copies can be stored by this version"
    if not 0 < scheme.n <= COPIES_MAX:
        return f"a bucket keeps 1 to {COPIES_MAX} copies, not {scheme.n}"
    return None


def delete_bucket(counters: Counters, space: int, command: DeleteBucket) -> Result:
    """Delete an empty bucket and its settings; `with_uploads`: also its uploads in progress."""
    bucket = counters.bucket_of(space, command.name)
    if isinstance(bucket, Failed):
        return bucket
    for kind, what in _CONTENTS[:1] if command.with_uploads else _CONTENTS:
        start = bucket_key(bucket.space, bucket.bucket_id, kind)
        if counters.rows.first(start, successor(start)) is not None:
            return refused("BucketNotEmpty", f"the bucket {command.name!r} has {what} in it")
    uploads = open_uploads(counters, bucket, UPLOADS_ENDED_MAX + 1) if command.with_uploads else []
    if len(uploads) > UPLOADS_ENDED_MAX:
        message = f"the bucket {command.name!r} has more than {UPLOADS_ENDED_MAX} uploads under way; abort some first"
        return Failed("unavailable", "TooManyUploads", message)
    for upload in uploads:
        end_upload(counters, upload)
    for row_key in _settings(counters, bucket):
        counters.rows.delete(row_key)
    counters.drop_bucket(bucket)
    return Done(counters.revise(space))


def set_versioning(counters: Counters, bucket: Bucket, command: SetVersioning) -> Result:
    """Enable or suspend versioning. The type of the command has no `off`."""
    if bucket.versioning == command.versioning:
        return Done(counters.revision(bucket.space))
    counters.put_bucket(msgspec.structs.replace(bucket, versioning=command.versioning))
    return Done(counters.revise(bucket.space))


def set_scheme(counters: Counters, bucket: Bucket, command: SetScheme) -> Result:
    """Change the scheme of new chunks, and begin to convert the others."""
    reason = _invalid_scheme(command.scheme)
    if reason is not None:
        return refused("InvalidScheme", reason)
    if bucket.scheme == command.scheme:
        return Done(counters.revision(bucket.space))
    counters.put_bucket(msgspec.structs.replace(bucket, scheme=command.scheme))
    for number, kind in ((REVISION_MAX - 1, Kind.VERSION), (REVISION_MAX, Kind.UPLOAD)):
        start = bucket_key(bucket.space, bucket.bucket_id, kind)
        row_key = conversion_key(bucket.space, bucket.bucket_id, number)
        counters.rows.put(row_key, encode(Conversion(start, successor(start))))  # an earlier one begins again
    return Done(counters.revise(bucket.space))


def convert(counters: Counters, space: int, command: Convert) -> Result:
    """Give the rows that CONVERSION rows name the scheme of their bucket. To look at a row or part counts as moving a
    reference, and the last part may exceed the limit."""
    start = space_key(space, Kind.CONVERSION)
    stop = successor(start)
    row = counters.rows.first(start, stop)
    if row is None:
        return Converted(0, more=False)
    step = _ConversionStep(counters, space, min(max(command.limit, 1), ROWS_MAX))
    while row is not None and step.left > 0:
        key, value = row
        stored = counters.rows.get(conversion_bucket(key))
        rest = None if stored is None else step.convert(decode_bucket(stored), _decode_conversion(value))
        if rest is None:
            counters.rows.delete(key)
        else:
            counters.rows.put(key, encode(rest))
        row = counters.rows.first(start, stop)
    if step.lacking:
        note_grown(counters, space, step.revision)
    return Converted(step.moved, more=row is not None)


class _ConversionStep:
    """What one command converts. `left` is the rest of its limit."""

    def __init__(self, counters: Counters, space: int, limit: int) -> None:
        self._counters = counters
        self._space = space
        self.revision = counters.revise(space)
        self.left = limit
        self.moved = 0
        self.lacking = False

    def convert(self, bucket: Bucket, conversion: Conversion) -> Conversion | None:
        """Convert rows up to the limit. Returns the rest."""
        start, done = conversion.start, conversion.part
        while (row := self._counters.rows.first(start, conversion.stop)) is not None:
            key, value = row
            if self.left <= 0:
                return Conversion(key, conversion.stop, done if key == start else 0)
            rest = self._convert_row(bucket, key, value, done if key == start else 0)
            if rest is not None:
                return Conversion(key, conversion.stop, rest)
            self.left -= 1
            start, done = key + b"\x00", 0
        return None

    def _convert_row(self, bucket: Bucket, key: bytes, value: bytes, done: int) -> int | None:
        """Convert a version or upload, whose parts are done up to a number. Returns up to which they are now, or None
        if all are."""
        if key[0] == Kind.UPLOAD:
            upload_id = key[-UPLOAD_ID_BYTES:]
            stop = successor(parts_key(self._space, upload_id))
            heads = self._counters.rows.scan(part_key(self._space, upload_id, done + 1), stop)
            numbers = [part_number(part) for part, _ in islice(heads, self.left + 1)]
            return self._convert_parts(bucket, upload_id, numbers, shared=False)
        version = _decode_version(value)
        match version.body:
            case Parts(parts):
                self._convert_stored(bucket, key, version, parts)
            case Assembled(upload_id, parts):
                assembly = find_assembly(self._counters, self._space, upload_id)
                assert assembly is not None, "a version has its parts"
                shared = assembly.count > 1 and assembly.bucket_id != bucket.bucket_id
                numbers = [number for number, _ in parts if number > done]
                return self._convert_parts(bucket, upload_id, numbers, shared=shared)
            case _:
                pass
        return None

    def _convert_stored(self, bucket: Bucket, key: bytes, version: Version, parts: tuple[Part, ...]) -> None:
        """Convert the parts in a version's row."""
        others = [part for part in parts if part.scheme != bucket.scheme]
        if others:
            self._move(count_references(others), bucket.scheme)
            converted = tuple(msgspec.structs.replace(part, scheme=bucket.scheme) for part in parts)
            self._counters.rows.put(key, encode_with_acl(msgspec.structs.replace(version, body=Parts(converted))))

    def _convert_parts(self, bucket: Bucket, upload_id: bytes, numbers: Iterable[int], *, shared: bool) -> int | None:
        """Convert parts that are rows; `shared` ones only to more replicas. Returns as `_convert_row`."""
        rows, last = self._counters.rows, 0
        for number in numbers:
            if self.left <= 0:
                return last
            self.left -= 1
            last = number
            row_key = part_key(self._space, upload_id, number)
            row = rows.get(row_key)
            assert row is not None, "a version or upload has its parts"
            head = decode_part_head(row)
            if head.scheme == bucket.scheme or (shared and head.scheme.disks > bucket.scheme.disks):
                continue
            refs = rows.get(part_key(self._space, upload_id, number, Kind.PART_CHUNKS))
            assert refs is not None, "a part has a row of references, though it may be empty"
            self._move(_count(head.scheme, decode_part_chunks(refs)), bucket.scheme)
            rows.put(row_key, encode(msgspec.structs.replace(head, scheme=bucket.scheme)))
        return None

    def _move(self, counts: Counter[tuple[bytes, bytes]], scheme: Scheme) -> None:
        self.lacking |= move_references(self._counters, self._space, self.revision, counts, scheme)
        self.moved += counts.total()
        self.left -= counts.total()


def _count(scheme: Scheme, refs: Iterable[ChunkRef]) -> Counter[tuple[bytes, bytes]]:
    in_key = scheme_bytes(scheme)
    return Counter((in_key, ref.chunk_id) for ref in refs)


def set_bucket_setting(counters: Counters, bucket: Bucket, command: SetBucketSetting) -> Result:
    """Write or delete a setting. Deleting one that does not exist succeeds."""
    reason = _invalid_setting(command.name, command.value)
    if reason is not None:
        return refused("BadSetting", reason)
    row_key = setting_key(bucket.space, bucket.bucket_id, command.name)
    before = counters.rows.get(row_key)
    if before == command.value:
        return Done(counters.revision(bucket.space))
    if command.value is None:
        counters.rows.delete(row_key)
    elif before is not None:
        counters.rows.put(row_key, command.value)
    else:
        count = len(_settings(counters, bucket))
        if count >= SETTINGS_MAX:
            message = f"the bucket {bucket.name!r} has {count} settings; at most {SETTINGS_MAX} are possible"
            return refused("BadSetting", message)
        counters.rows.insert(row_key, command.value)
    if command.name in ACCESS_SETTINGS:
        counters.revise_access()
    return Done(counters.revise(bucket.space))


def _invalid_setting(name: str, value: bytes | None) -> str | None:
    size = len(name.encode())
    if not 0 < size <= SETTING_NAME_BYTES_MAX or "\x00" in name:
        return f"a setting's name has 1 to {SETTING_NAME_BYTES_MAX} bytes without NUL, {name[:100]!r} has {size}"
    if value is not None and len(value) > SETTING_BYTES_MAX:
        return f"a setting has at most {SETTING_BYTES_MAX} bytes, not {len(value)}"
    return None


def _settings(counters: Counters, bucket: Bucket) -> list[bytes]:
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.SETTING)
    return [key for key, _ in counters.rows.scan(start, successor(start))]
