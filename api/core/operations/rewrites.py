"""Operations that make the steward rewrite the existing objects of a bucket, or estimate what a rewrite would take.

Versions that snapshots or the history preserve are stored in the same way as current versions. So while a bucket has a
snapshot or a history, changing how its existing objects are stored also needs the permission to remove snapshots.

Encrypting existing objects leaves the encrypted versions under their keys. It includes an upload that began
unencrypted, once that is complete. The MD5 and the checksums of a version that was uploaded in plain stay readable even
under a KMS key, as they do after UpdateObjectEncryption. Copies that shared their data each need their own space
afterwards.
"""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.policies.actions import MANAGE_SNAPSHOTS
from api.core.encryption.choice import resolve_encryption
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.buckets import Buckets
from api.core.operations.commits import commit, read
from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.rewrites import EncryptExisting
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.model import Bucket, ErasureCoded, Scheme
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.rewrites import EstimateRewrite, RewriteEstimate
from metaraft.protocol.zones import ZONES_MIN, Zones

SURVEY_S = 5.0
"""How long the estimate for rewriting a bucket examines versions before it extrapolates the remainder. This is enough
for about a million versions."""

_EXTRAPOLATED_FIELDS = ("rewritten", "rewritten_bytes", "stored_bytes", "planned_bytes", "written_bytes")


@dataclass(frozen=True, slots=True)
class PredictedRewriteEffect:
    """The predicted effect of changing how a bucket is stored. Unless `is_exact` is true, the sums are extrapolated
    from the first versions.

    After the change, the objects survive the loss of any `disks` disks, and if `survives_zone` is true, the loss of any
    one zone. `pool_disks` is the number of disks that can store the new files.
    """

    scheme: Scheme
    sums: RewriteEstimate
    is_exact: bool
    disks: int
    survives_zone: bool
    pool_disks: int


class Rewrites:
    """Operations that change how the existing objects of a bucket are stored: their redundancy, compression or
    encryption."""

    def __init__(
        self, meta: Metadata, buckets: Buckets, keys: ObjectKeys, authorizer: Authorizer, clock: Callable[[], float]
    ) -> None:
        self._meta = meta
        self._buckets = buckets
        self._keys = keys
        self._authorizer = authorizer
        self._clock = clock

    async def set_scheme(self, name: str, scheme: Scheme, call: Call) -> None:
        """Authorize and apply a change of the bucket's storage scheme. Raises Refused (AccessDenied), and the errors of
        `Buckets.set_scheme`."""
        bucket = (await self._buckets.find(name, call)).bucket
        if bucket.scheme != scheme:
            await self._authorize_snapshot_rewrite(bucket, call)
        await self._buckets.set_scheme(name, scheme, call)

    async def set_compression(self, name: str, compression: Compression, call: Call) -> None:
        """Authorize and apply a change of the bucket's compression.

        Compressing encrypted objects weakens their encryption, so it needs the permission to configure encryption.
        Raises Refused (AccessDenied), and the errors of `Buckets.set_compression`.
        """
        bucket = (await self._buckets.find(name, call)).bucket
        if bucket.compression != compression:
            if compression.encrypted:
                await self._authorizer.require("s3:PutEncryptionConfiguration", name, "", call, call.context)
            if compression.existing or bucket.encrypts_existing:
                await self._authorize_snapshot_rewrite(bucket, call)
        await self._buckets.set_compression(name, compression, call)

    async def authorize_encryption_key_change(self, name: str, call: Call) -> None:
        """Check that the caller may change the encryption key of an existing version, which also affects the bucket's
        snapshots and history.

        Raises Refused (NoSuchBucket, AccessDenied) otherwise.
        """
        await self._authorize_snapshot_rewrite((await self._buckets.find(name, call)).bucket, call)

    async def encrypt_existing(self, name: str, call: Call) -> None:
        """Make the steward encrypt the unencrypted versions of a bucket. The caller must be allowed to use the bucket's
        key.

        Raises Refused (NoSuchBucket, InvalidBucketState, AccessDenied), and the errors of `KeyService`.
        """
        bucket = (await self._buckets.find(name, call)).bucket
        if not bucket.encrypts_existing:
            await self._authorize_snapshot_rewrite(bucket, call)
        await self._authorize_bucket_encryption_key(bucket, call)
        await commit(self._meta, EncryptExisting(name), call, call.idempotency_key("EncryptExisting", name, "", None))

    async def set_encryption(self, name: str, encryption: BucketEncryption | None, call: Call) -> None:
        """Authorize and apply a change of the bucket's default encryption.

        If the steward is encrypting the bucket's existing versions, it continues with the new key, so the caller must
        be allowed to use that key. Raises Refused (AccessDenied), and the errors of `Buckets.set_encryption` and
        `KeyService`.
        """
        bucket = (await self._buckets.find(name, call)).bucket
        if bucket.encrypts_existing and bucket.encryption != encryption:
            if encryption is not None and encryption.mode is not None:
                await self._authorize_snapshot_rewrite(bucket, call)
            await self._authorize_bucket_encryption_key(replace(bucket, encryption=encryption), call)
        await self._buckets.set_encryption(name, encryption, call)

    async def _authorize_snapshot_rewrite(self, bucket: Bucket, call: Call) -> None:
        """Require the permission to manage snapshots if the bucket has a snapshot or a history.

        A snapshot that is taken between this check and the commit needs no protection, because it is stored as if the
        change had come just before the snapshot.
        """
        if not (bucket.snapshot or bucket.history_ms):
            return
        try:
            await self._authorizer.require(MANAGE_SNAPSHOTS, bucket.name, "", call, call.context)
        except Refused as error:
            if error.code != "AccessDenied":
                raise
            reason = f"this would also change how the snapshots and the history of {bucket.name!r} are stored"
            raise Refused(
                error.code, f"{reason}, so it needs the permission {MANAGE_SNAPSHOTS}", detail=error.detail
            ) from None

    async def _authorize_bucket_encryption_key(self, bucket: Bucket, call: Call) -> None:
        if (choice := resolve_encryption(None, bucket)) is not None:
            await self._keys.create_key(choice, (bucket.name, "*"), call)

    async def plan(self, name: str, scheme: Scheme | None, call: Call, *, encrypt: bool) -> PredictedRewriteEffect:
        """Estimate the effect of changing a bucket's scheme, of encrypting its unencrypted versions, or of both.
        Changes nothing.

        Raises Refused (NoSuchBucket, InvalidScheme).
        """
        found = await self._buckets.find(name, call)
        scheme, sums, until = scheme or found.bucket.scheme, RewriteEstimate(cursor=b""), self._clock() + SURVEY_S
        while sums.cursor is not None and (self._clock() < until or not sums.cursor):
            page = await read(self._meta, EstimateRewrite(name, scheme, encrypt, sums.cursor), call)
            for field in ("content_bytes", *_EXTRAPOLATED_FIELDS):
                setattr(sums, field, getattr(sums, field) + getattr(page, field))
            sums.largest_bytes, sums.cursor = max(sums.largest_bytes, page.largest_bytes), page.cursor
        if sums.cursor is not None and sums.content_bytes:
            for field in _EXTRAPOLATED_FIELDS:
                setattr(sums, field, getattr(sums, field) * found.usage.bytes // sums.content_bytes)
        zones = Zones.from_disks((await read(self._meta, GetSpace(), call)).space.disks)
        disks = scheme.m if isinstance(scheme, ErasureCoded) else min(scheme.n, len(zones.pool_disk_ids(0))) - 1
        survives_zone = disks > 0 and zones.count >= ZONES_MIN
        return PredictedRewriteEffect(
            scheme, sums, sums.cursor is None, disks, survives_zone, len(zones.pool_disk_ids(scheme.pool))
        )
