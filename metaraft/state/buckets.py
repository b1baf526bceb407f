"""Applies the commands that create, delete and configure buckets. Does no I/O (see `metaraft.state.machine`)."""

import msgspec

from cluster.limits import KIB
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import (
    CreateBucket,
    DeleteBucket,
    SetBucketEncryption,
    SetBucketSetting,
    SetCompression,
    SetScheme,
    SetVersioning,
)
from metaraft.protocol.commands.locks import SetBucketLock
from metaraft.protocol.commands.rewrites import EncryptExisting
from metaraft.protocol.compression import NO_COMPRESSION
from metaraft.protocol.iam.model import ACCESS_SETTINGS
from metaraft.protocol.level_limits import BUCKETS_MAX
from metaraft.protocol.model import COPIES_MAX, Bucket, Replicated, Scheme, invalid_erasure_scheme_reason
from metaraft.protocol.results import BucketDone, Failed, Result, refused
from metaraft.rows.bucket_snapshots.timeline import read_bucket_timeline
from metaraft.rows.quotas import account_quota_key
from metaraft.rows.schema import Kind, bucket_key, bucket_setting_key, prefix_range_end
from metaraft.state.bucket_snapshots.trimming import check_no_preserved_data, delete_preserved_rows
from metaraft.state.conversion import start_bucket_conversion
from metaraft.state.counters import Counters
from metaraft.state.edges import purge_edge_caches
from metaraft.state.feed.subscriptions import mark_feed_deleted
from metaraft.state.inventory import abort_running_reports, drop_inventories
from metaraft.state.lifecycle import drop_lifecycle
from metaraft.state.locks import check_lock_allows_versioning_change, invalid_default_retention
from metaraft.state.parts import list_open_uploads
from metaraft.state.replication import delete_replication_rules_and_links
from metaraft.state.replication_backlog import check_replication_allows_versioning_change
from metaraft.state.rewrite_queue import reset_finished_rewrite_count
from metaraft.state.uploads import delete_upload
from metaraft.state.versions import invalid_owner

BUCKET_NAME_BYTES_MAX = 63
"""The maximum length of a bucket name, from S3's 'Bucket naming rules'. The other naming rules are checked before a
command enters the log."""

SETTINGS_MAX = 64
"""The maximum number of settings of one bucket. It is far above the number of setting types that exist."""

SETTING_NAME_BYTES_MAX = 64
SETTING_BYTES_MAX = 64 * KIB
"""The maximum size of a bucket setting. S3's largest settings are a CORS configuration of 64 KB and a bucket policy of
20 KB."""

REGION_BYTES_MAX = 63
"""The maximum length of a region name, which must fit into one label of a host name."""

UPLOADS_ABORTED_MAX = 1000
"""The maximum number of multipart uploads that one command aborts when it deletes their bucket. The limit bounds the
time to apply the command."""

_CONTENT_ROW_KINDS = ((Kind.VERSION, "versions or delete markers"), (Kind.UPLOAD, "uploads under way"))


def create_bucket(counters: Counters, space: int, command: CreateBucket) -> Result:
    """Create a bucket with a new id."""
    size = len(command.name.encode())
    if not 0 < size <= BUCKET_NAME_BYTES_MAX or "\x00" in command.name:
        message = f"a bucket name has 1 to {BUCKET_NAME_BYTES_MAX} bytes without NUL, {command.name!r} has {size}"
        return refused("InvalidBucketName", message)
    failed = invalid_owner(command.owner) or invalid_default_retention(command.lock)
    if failed is not None:
        return failed
    reason = _invalid_scheme_reason(command.scheme)
    if reason is not None:
        return refused("InvalidScheme", reason)
    if len(command.region.encode()) > REGION_BYTES_MAX:
        return refused("InvalidRegion", f"a region's name has at most {REGION_BYTES_MAX} bytes")
    reason = _invalid_settings_reason(command.settings)
    if reason is not None:
        return refused("BadSetting", reason)
    if counters.bucket(command.name) is not None:
        return refused("BucketAlreadyExists", f"there is a bucket {command.name!r} already")
    state = counters.state
    if state.buckets >= BUCKETS_MAX:
        return refused("TooManyBuckets", f"there are {state.buckets} buckets; at most {BUCKETS_MAX} are possible")
    counters.next_revision(space)
    bucket = Bucket(
        name=command.name,
        bucket_id=state.next_bucket_id,
        space=space,
        created_ms=state.date_ms,
        owner=command.owner,
        scheme=command.scheme,
        versioning="off" if command.lock is None else "enabled",
        region=command.region,
        lock=command.lock,
        limited=counters.rows.get(account_quota_key(space, command.owner)) is not None,
        encryption=command.encryption,
        compression=command.compression or NO_COMPRESSION,
    )
    counters.add_bucket(bucket)
    for name, value in command.settings.items():
        counters.rows.insert(bucket_setting_key(space, bucket.bucket_id, name), value)
    return BucketDone(bucket)


def _invalid_scheme_reason(scheme: Scheme) -> str | None:
    if not isinstance(scheme, Replicated):
        return invalid_erasure_scheme_reason(scheme)
    if not 0 < scheme.n <= COPIES_MAX:
        return f"a bucket keeps 1 to {COPIES_MAX} copies, not {scheme.n}"
    return None


def delete_bucket(counters: Counters, space: int, command: DeleteBucket) -> Result:
    """Delete an empty bucket and its settings. If `command.with_uploads` is set, also abort its uploads in progress."""
    bucket = counters.bucket_in_space(space, command.name)
    if isinstance(bucket, Failed):
        return bucket
    for kind, what in _CONTENT_ROW_KINDS[:1] if command.with_uploads else _CONTENT_ROW_KINDS:
        start = bucket_key(bucket.space, bucket.bucket_id, kind)
        if counters.rows.first(start, prefix_range_end(start)) is not None:
            return refused("BucketNotEmpty", f"the bucket {command.name!r} has {what} in it")
    if bucket.busy or read_bucket_timeline(counters.rows, bucket).pins:
        return refused("BucketNotEmpty", f"a job is running in the bucket {command.name!r}; wait for it or cancel it")
    bucket = abort_running_reports(counters, bucket)
    if (failed := check_no_preserved_data(counters, bucket)) is not None:
        return failed
    uploads = list_open_uploads(counters, bucket, UPLOADS_ABORTED_MAX + 1) if command.with_uploads else []
    if len(uploads) > UPLOADS_ABORTED_MAX:
        message = f"the bucket {command.name!r} has more than {UPLOADS_ABORTED_MAX} uploads under way; abort some first"
        return Failed("unavailable", "TooManyUploads", message)
    for upload in uploads:
        delete_upload(counters, upload)
    for row_key in _setting_row_keys(counters, bucket):
        counters.rows.delete(row_key)
    delete_preserved_rows(counters, bucket)
    drop_inventories(counters, bucket)
    drop_lifecycle(counters, bucket)
    delete_replication_rules_and_links(counters, bucket)
    purge_edge_caches(counters, bucket)
    mark_feed_deleted(counters, bucket)
    reset_finished_rewrite_count(counters, bucket)
    counters.drop_bucket(bucket)
    return Done(counters.next_revision(space))


def set_versioning(counters: Counters, bucket: Bucket, command: SetVersioning) -> Result:
    """Enable or suspend versioning of a bucket. The command cannot set versioning back to `off`."""
    if bucket.versioning == command.versioning:
        return Done(counters.revision(bucket.space))
    failed = check_lock_allows_versioning_change(bucket) or check_replication_allows_versioning_change(bucket)
    if failed is not None:
        return failed
    purge_edge_caches(counters, bucket)
    counters.put_bucket(msgspec.structs.replace(bucket, versioning=command.versioning))
    return Done(counters.next_revision(bucket.space))


def set_bucket_object_lock(counters: Counters, bucket: Bucket, command: SetBucketLock) -> Result:
    """Enable object lock, and replace the default retention."""
    failed = invalid_default_retention(command.lock)
    if failed is not None:
        return failed
    if bucket.versioning != "enabled":
        return refused("InvalidBucketState", f"object lock needs versioning; enable it on the bucket {bucket.name!r}")
    if bucket.lock == command.lock:
        return Done(counters.revision(bucket.space))
    counters.put_bucket(msgspec.structs.replace(bucket, lock=command.lock))
    return Done(counters.next_revision(bucket.space))


def set_bucket_encryption(counters: Counters, bucket: Bucket, command: SetBucketEncryption) -> Result:
    """Set or remove the default encryption of a bucket, which applies to new objects."""
    if bucket.encryption == command.encryption:
        return Done(counters.revision(bucket.space))
    goes_on = bucket.encrypts_existing and command.encryption is not None and command.encryption.mode is not None
    counters.put_bucket(msgspec.structs.replace(bucket, encryption=command.encryption, encrypts_existing=goes_on))
    if goes_on != bucket.encrypts_existing:
        start_bucket_conversion(counters, bucket)
    return Done(counters.next_revision(bucket.space))


def start_encrypting_existing_versions(counters: Counters, bucket: Bucket, _command: EncryptExisting) -> Result:
    """Start encrypting the existing unencrypted versions of a bucket."""
    if bucket.encryption is None or bucket.encryption.mode is None:
        return refused("InvalidBucketState", f"the bucket {bucket.name!r} does not encrypt new objects; set that first")
    if bucket.encrypts_existing:
        return Done(counters.revision(bucket.space))
    purge_edge_caches(counters, bucket)
    counters.put_bucket(msgspec.structs.replace(bucket, encrypts_existing=True))
    start_bucket_conversion(counters, bucket)
    return Done(counters.next_revision(bucket.space))


def set_compression(counters: Counters, bucket: Bucket, command: SetCompression) -> Result:
    """Change how a bucket compresses new objects. If the change may also apply to existing versions, start converting
    them."""
    if bucket.compression == command.compression:
        return Done(counters.revision(bucket.space))
    counters.put_bucket(msgspec.structs.replace(bucket, compression=command.compression))
    if bucket.compression.existing or command.compression.existing or bucket.encrypts_existing:
        start_bucket_conversion(counters, bucket)
    return Done(counters.next_revision(bucket.space))


def set_redundancy_scheme(counters: Counters, bucket: Bucket, command: SetScheme) -> Result:
    """Change the redundancy scheme (copies or erasure coding) of a bucket, and start converting its existing chunks."""
    reason = _invalid_scheme_reason(command.scheme)
    if reason is not None:
        return refused("InvalidScheme", reason)
    if (bucket.scheme == command.scheme) != command.restarts:
        return Done(counters.revision(bucket.space))
    if bucket.lock is not None and command.scheme.disks == 1:
        return refused(
            "InvalidBucketState", f"the bucket {bucket.name!r} has object lock, so it keeps 2 copies or more"
        )
    counters.put_bucket(msgspec.structs.replace(bucket, scheme=command.scheme))
    start_bucket_conversion(counters, bucket)
    return Done(counters.next_revision(bucket.space))


def set_bucket_setting(counters: Counters, bucket: Bucket, command: SetBucketSetting) -> Result:
    """Write or delete a bucket setting. Deleting a setting that does not exist succeeds."""
    reason = _invalid_setting_reason(command.name, command.value)
    if reason is not None:
        return refused("BadSetting", reason)
    row_key = bucket_setting_key(bucket.space, bucket.bucket_id, command.name)
    before = counters.rows.get(row_key)
    if command.replaces not in (None, before or b""):
        return Failed("unavailable", "SettingChanged", f"the setting {command.name!r} has just been changed; try again")
    if before == command.value:
        return Done(counters.revision(bucket.space))
    if command.value is None:
        counters.rows.delete(row_key)
    elif before is not None:
        counters.rows.put(row_key, command.value)
    else:
        count = len(_setting_row_keys(counters, bucket))
        if count >= SETTINGS_MAX:
            message = f"the bucket {bucket.name!r} has {count} settings; at most {SETTINGS_MAX} are possible"
            return refused("BadSetting", message)
        counters.rows.insert(row_key, command.value)
    purge_edge_caches(counters, bucket)
    if command.name in ACCESS_SETTINGS:
        counters.bump_access_revision()
    return Done(counters.next_revision(bucket.space))


def _invalid_settings_reason(settings: dict[str, bytes]) -> str | None:
    if len(settings) > SETTINGS_MAX:
        return f"a bucket has at most {SETTINGS_MAX} settings, not {len(settings)}"
    return next(filter(None, (_invalid_setting_reason(name, value) for name, value in settings.items())), None)


def _invalid_setting_reason(name: str, value: bytes | None) -> str | None:
    size = len(name.encode())
    if not 0 < size <= SETTING_NAME_BYTES_MAX or "\x00" in name:
        return f"a setting's name has 1 to {SETTING_NAME_BYTES_MAX} bytes without NUL, {name[:100]!r} has {size}"
    if value is not None and len(value) > SETTING_BYTES_MAX:
        return f"a setting has at most {SETTING_BYTES_MAX} bytes, not {len(value)}"
    return None


def _setting_row_keys(counters: Counters, bucket: Bucket) -> list[bytes]:
    start = bucket_key(bucket.space, bucket.bucket_id, Kind.SETTING)
    return [key for key, _ in counters.rows.scan(start, prefix_range_end(start))]
