"""Converts buckets, objects, uploads and parts to the JSON types of `trilith._protocol.schema`."""

import base64
from collections.abc import Mapping

import msgspec

from api.core.data.segments import parts_count
from api.core.operations.replication.states import replication_status
from api.core.operations.rewrites import PredictedRewriteEffect
from api.core.operations.values import PartStored, WriteResult, format_upload_id, reported_version_id
from api.runtime.http.timestamps import iso_time
from api.runtime.http.version_ids import version_id_of
from metaraft.protocol.classes import STANDARD, storage_class_name
from metaraft.protocol.compression import NO_COMPRESSION
from metaraft.protocol.encryption import MODE_NAMES, Encryption
from metaraft.protocol.iam.rates import Rates
from metaraft.protocol.locks import BucketLock, Lock
from metaraft.protocol.model import (
    Bucket,
    Checksum,
    ChecksumAlgorithm,
    ErasureCoded,
    PartHead,
    Replicated,
    Scheme,
    Upload,
)
from metaraft.protocol.queries.buckets import BucketFound
from metaraft.protocol.queries.objects import ListedObject, ListedVersion, ObjectFound
from metaraft.protocol.queries.uploads import PartsListed
from metaraft.protocol.quotas import Quota
from trilith._protocol.schema import (
    BucketCaching,
    BucketCompression,
    BucketCopies,
    BucketEntry,
    BucketMetadata,
    DefaultRetention,
    ObjectEncryption,
    ObjectEntry,
    ObjectLock,
    ObjectMetadata,
    ObjectRetention,
    ObjectStored,
    PartEntry,
    QuotaEntry,
    RateLimits,
    RewritePlan,
    Rewriting,
    UploadEntry,
    UploadMetadata,
    VersionEntry,
)


def checksum_hex(checksums: Mapping[ChecksumAlgorithm, Checksum], algorithm: ChecksumAlgorithm) -> str | None:
    """Return the full-object checksum for `algorithm` in hex, or None if it is missing or encrypted."""
    found = checksums.get(algorithm)
    return None if found is None or found.type != "FULL_OBJECT" else found.value.hex() or None


def repr_digest(checksums: Mapping[ChecksumAlgorithm, Checksum]) -> str | None:
    """Return the object's SHA-256 as a Repr-Digest header value (RFC 9530), or None if it is not available."""
    found = checksums.get("SHA256")
    if found is None or found.type != "FULL_OBJECT" or not found.value:
        return None
    return f"sha-256=:{base64.b64encode(found.value).decode()}:"


def object_metadata(key: str, found: ObjectFound, lock: Lock | None, *, is_hidden: bool) -> ObjectMetadata:
    """Return the JSON with all metadata of an object version.

    `lock` is the part of the object lock that the caller may read. `is_hidden` means that the caller may not read all
    of the lock.
    """
    version, lock = found.version, lock or Lock()
    retention = lock.retention
    return ObjectMetadata(
        bucket=found.bucket.name,
        key=key,
        size=version.size,
        content_type=version.content_type,
        metadata=version.user_metadata,
        headers=version.headers,
        created=iso_time(version.created_ms),
        etag=version.etag,
        sha256=checksum_hex(version.checksums, "SHA256"),
        blake3=checksum_hex(version.checksums, "BLAKE3"),
        crc64nvme=checksum_hex(version.checksums, "CRC64NVME"),
        revision=version.revision,
        version_id=reported_version_id(found.bucket, version),
        parts=parts_count(version),
        retention=ObjectRetention(retention.mode, iso_time(retention.until_ms)) if retention else msgspec.UNSET,
        legal_hold=msgspec.UNSET if lock.hold is None else lock.hold,
        archived=version.is_archived or msgspec.UNSET,
        restored_until=iso_time(found.restored_until_ms) if found.restored_until_ms else msgspec.UNSET,
        lock_hidden=is_hidden or msgspec.UNSET,
        encryption=msgspec.UNSET if version.encryption is None else _object_encryption(version.encryption),
        replication=replication_status(found.bucket, version) or msgspec.UNSET,
        storage_class=_storage_class_unless_standard(storage_class_name(version)),
    )


def _storage_class_unless_standard(name: str) -> str | msgspec.UnsetType:
    return msgspec.UNSET if name == STANDARD else name


def _object_encryption(encryption: Encryption) -> ObjectEncryption:
    return ObjectEncryption(MODE_NAMES[encryption.mode], encryption.key.name if encryption.mode == "kms" else "")


def stored_object_entry(written: WriteResult) -> ObjectStored:
    """Return the JSON for an object that was just written."""
    return ObjectStored(
        bucket=written.bucket,
        key=written.key,
        size=written.size,
        etag=written.etag,
        sha256=checksum_hex(written.checksums, "SHA256"),
        blake3=checksum_hex(written.checksums, "BLAKE3"),
        created=iso_time(written.created_ms),
        revision=written.revision,
        version_id=written.version_id,
    )


def object_entry(listed: ListedObject, *, is_unreadable: bool = False) -> ObjectEntry:
    """Return the JSON for an object in a listing."""
    return ObjectEntry(
        key=listed.key,
        size=listed.size,
        etag=listed.etag,
        sha256=None if listed.sha256 is None else listed.sha256.hex(),
        content_type=listed.content_type,
        created=iso_time(listed.created_ms),
        revision=listed.revision,
        storage_class=_storage_class_unless_standard(listed.storage_class),
        unreadable=is_unreadable or msgspec.UNSET,
    )


def version_entry(listed: ListedVersion) -> VersionEntry:
    """Return the JSON for a version or delete marker in a listing."""
    return VersionEntry(
        key=listed.key,
        version_id=version_id_of(listed),
        latest=listed.latest,
        delete_marker=listed.delete_marker,
        size=listed.size,
        etag=None if listed.delete_marker else listed.etag,
        sha256=checksum_hex(listed.checksums, "SHA256"),
        created=iso_time(listed.created_ms),
        revision=listed.revision,
        storage_class=_storage_class_unless_standard(listed.storage_class),
    )


def bucket_entry(bucket: Bucket) -> BucketEntry:
    """Return the JSON for a bucket, without its usage."""
    locked = msgspec.UNSET if bucket.lock is None else True
    return BucketEntry(
        bucket.name,
        iso_time(bucket.created_ms),
        bucket.owner,
        _replica_count(bucket.scheme),
        bucket.versioning,
        locked,
        bucket.feed or msgspec.UNSET,
        (bucket.encryption is not None and bucket.encryption.mode is not None) or msgspec.UNSET,
        coded=_format_erasure_coding(bucket.scheme),
        caching=caching_settings_to_json(bucket) if bucket.cache_control or bucket.edge_responses else msgspec.UNSET,
        keeps_past=bool(bucket.snapshot or bucket.history_ms) or msgspec.UNSET,
        compression=msgspec.UNSET if bucket.compression == NO_COMPRESSION else compression_settings_to_json(bucket),
    )


def compression_settings_to_json(bucket: Bucket) -> BucketCompression:
    """Return the JSON for a bucket's compression settings."""
    return BucketCompression(bucket.compression.plain, bucket.compression.encrypted, bucket.compression.existing)


def caching_settings_to_json(bucket: Bucket) -> BucketCaching:
    """Return the JSON for a bucket's caching settings."""
    return BucketCaching(bucket.cache_control, bucket.edge_responses)


def bucket_metadata(found: BucketFound, disks: int) -> BucketMetadata:
    """Return the JSON for a bucket, including its usage."""
    return BucketMetadata(
        **msgspec.structs.asdict(bucket_entry(found.bucket)),
        objects=found.usage.objects,
        bytes=found.usage.bytes,
        converting=found.converting,
        disks=disks,
        rewriting=_rewrite_progress(found),
        compressed_bytes=found.usage.bytes - found.saved_bytes if found.saved_bytes else msgspec.UNSET,
    )


def _rewrite_progress(found: BucketFound) -> Rewriting | msgspec.UnsetType:
    sums = found.rewriting
    if sums is None or not sums.left:
        return msgspec.UNSET
    left_bytes, done_bytes = sums.left_bytes - sums.staged_bytes, sums.done_bytes + sums.staged_bytes
    return Rewriting(sums.left, left_bytes, sums.done, done_bytes, sums.failed, sums.failure, sums.obstacle)


def rewrite_plan_to_json(plan: PredictedRewriteEffect, bytes_per_s: int, horizon_s: float) -> RewritePlan:
    """Return the JSON for a plan to rewrite a bucket's objects.

    The estimates assume that the steward writes `bytes_per_s`, and that replaced chunks are freed after `horizon_s`
    seconds.
    """
    sums, scheme = plan.sums, plan.scheme
    growth = max(0, sums.planned_bytes - sums.stored_bytes)
    return RewritePlan(
        scheme=f"coded {scheme.k}+{scheme.m}" if isinstance(scheme, ErasureCoded) else f"copies {scheme.n}",
        exact=plan.is_exact,
        versions=sums.rewritten,
        bytes=sums.rewritten_bytes,
        stored_bytes=sums.stored_bytes,
        planned_bytes=sums.planned_bytes,
        extra_bytes=min(sums.written_bytes - growth, sums.largest_bytes + int(bytes_per_s * horizon_s)),
        written_bytes=sums.written_bytes,
        bytes_per_s=bytes_per_s,
        seconds=-(-sums.written_bytes // max(1, bytes_per_s)),
        survives_disks=plan.disks,
        survives_zone=plan.survives_zone,
    )


def rate_limits(rates: Rates | None) -> RateLimits:
    """Return the JSON for the rate limits of a bucket or a user."""
    rates = rates or Rates()
    return RateLimits(rates.requests_per_s or None, rates.bytes_per_s or None)


def quota_entry(quota: Quota, upload_bytes: int = 0) -> QuotaEntry:
    """Return the JSON for a quota and its usage."""
    used, limit = quota.used, quota.limit
    return QuotaEntry(
        quota.kind, quota.name, used.bytes, limit.bytes or None, used.objects, limit.objects or None, upload_bytes
    )


def bucket_copies(found: BucketFound, disks: int) -> BucketCopies:
    """Return the JSON for a bucket's number of replicas or erasure coding."""
    return BucketCopies(
        _replica_count(found.bucket.scheme),
        found.converting,
        disks,
        _format_erasure_coding(found.bucket.scheme),
        _rewrite_progress(found),
    )


def object_lock_config_to_json(lock: BucketLock | None) -> ObjectLock:
    """Return the JSON for a bucket's object lock configuration."""
    if lock is None or (default := lock.default) is None:
        return ObjectLock(lock is not None, None)
    return ObjectLock(enabled=True, default=DefaultRetention(default.mode, default.days, default.years))


def _format_erasure_coding(scheme: Scheme) -> str | msgspec.UnsetType:
    return f"{scheme.k}+{scheme.m}" if isinstance(scheme, ErasureCoded) else msgspec.UNSET


def _replica_count(scheme: Scheme) -> int | None:
    return scheme.n if isinstance(scheme, Replicated) else None


def upload_entry(bucket: str, upload: Upload) -> UploadEntry:
    """Return the JSON for a multipart upload, without its parts."""
    return UploadEntry(format_upload_id(upload.upload_id), bucket, upload.key, iso_time(upload.created_ms))


def upload_metadata(bucket: str, listed: PartsListed, cursor: str | None) -> UploadMetadata:
    """Return the JSON for a multipart upload with one page of its parts."""
    upload = listed.upload
    return UploadMetadata(
        **msgspec.structs.asdict(upload_entry(bucket, upload)),
        content_type=upload.content_type,
        metadata=upload.user_metadata,
        headers=upload.headers,
        parts=[part_entry(head.number, head) for head in listed.parts],
        cursor=cursor,
    )


def part_entry(number: int, part: PartHead | PartStored) -> PartEntry:
    """Return the JSON for a part of a multipart upload."""
    return PartEntry(
        number=number,
        size=part.size,
        etag=part.etag,
        sha256=checksum_hex(part.checksums, "SHA256"),
        blake3=checksum_hex(part.checksums, "BLAKE3"),
        crc64nvme=checksum_hex(part.checksums, "CRC64NVME"),
        created=iso_time(part.created_ms),
    )
