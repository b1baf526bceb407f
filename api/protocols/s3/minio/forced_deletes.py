"""MinIO's forced delete. It deletes a bucket with its contents, or a key with all its versions and all keys below
`KEY/`.

Each version is authorized and deleted like an entry of DeleteObjects. So the header grants no additional permission,
and overrides no object lock. A request that runs out of time or reaches `VERSIONS_MAX` fails with 503, and a retry
continues the deletion.
"""

from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.operations.operations import Operations
from api.protocols.s3.formats.locks import parse_boolean_header
from api.protocols.s3.minio.extension import check_extension_allowed
from api.protocols.s3.objects.delete_many import KEYS_MAX, BulkDeleter, DeleteEntry
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import no_content_response
from api.protocols.s3.protocol.unsupported_headers import FORCE_DELETE
from api.runtime.http.messages import Response
from api.runtime.http.version_ids import version_id_of
from cluster.errors import Refused, Unavailable
from metaraft.protocol.model import VersionSelector

VERSIONS_MAX = 20_000
"""The maximum number of versions that one forced delete removes. The request's audit log entry lists every version, and
must fit into the audit log's queue."""


@dataclass(frozen=True, slots=True)
class ForcedDeleteHandlers:
    """The handlers for DeleteBucket and DeleteObject requests that have MinIO's force-delete header."""

    operations: Operations
    authorizer: Authorizer

    async def delete_bucket(self, request: S3Request, ordinary: Handler) -> Response:
        """Handle MinIO's forced delete: delete the bucket's contents, then the bucket. Without `like_minio` the
        force-delete header is ignored, so a non-empty bucket is refused."""
        if parse_boolean_header(request.headers, FORCE_DELETE) and request.like_minio:
            await self._delete_recursively(request, "")
        return await ordinary(request)

    async def delete_object(self, request: S3Request, ordinary: Handler) -> Response:
        """Handle MinIO's forced delete: delete all versions of the key, and all keys below `KEY/`.

        Applications also send the force-delete header where a regular delete has the same effect. That case works
        without `like_minio` too.
        """
        if not parse_boolean_header(request.headers, FORCE_DELETE) or "versionId" in request.query:
            return await ordinary(request)
        folder = request.key.removesuffix("/") + "/"
        below = await self.operations.listing.list_versions(request.bucket, folder, "", "", None, 2, request.call)
        is_alone = below.next_after is None and all(one.key == request.key for one in below.versions)
        if is_alone and below.bucket.versioning == "off":
            return await ordinary(request)
        await self._delete_recursively(request, folder)
        return no_content_response()

    async def _delete_recursively(self, request: S3Request, folder: str) -> None:
        check_extension_allowed(request, FORCE_DELETE)
        if await self.operations.buckets.has_object_lock(request.bucket, request.call):
            raise Refused("InvalidRequest", "A forced delete is not allowed in a bucket with object lock.")
        deletions = BulkDeleter(self.operations.objects, self.authorizer, request)
        try:
            if request.key != folder:
                await self._delete_versions_with_prefix(request, deletions, request.key, is_key=True)
            await self._delete_versions_with_prefix(request, deletions, folder, is_key=False)
        finally:
            request.call.notes.objects = deletions.audit_records()
        request.call.deadline = self.operations.objects.with_new_deadline(request.call).deadline

    async def _delete_versions_with_prefix(
        self, request: S3Request, deletions: BulkDeleter, prefix: str, *, is_key: bool
    ) -> None:
        """Delete all versions of the keys that start with `prefix`. With `is_key`, delete only the versions of that
        exact key."""
        key, which = "", None
        while True:
            call = self.operations.objects.with_new_deadline(request.call)
            page = await self.operations.listing.list_versions(request.bucket, prefix, "", key, which, KEYS_MAX, call)
            entries = [
                DeleteEntry(one.key, None if page.bucket.versioning == "off" else version_id_of(one))
                for one in page.versions
                if one.key == prefix or not is_key
            ]
            await deletions.run(entries)
            for entry in entries:
                # The error omits the key, because the caller may not be allowed to list it.
                if isinstance(refusal := deletions.outcomes[entry], Refused):
                    raise Refused(refusal.code, "The forced delete has stopped at an object that you may not delete.")
            if page.next_after is None or (is_key and page.next_after[0] != prefix):
                return
            if len(deletions.outcomes) >= VERSIONS_MAX:
                raise Unavailable(
                    "SlowDown",
                    f"The forced delete stopped at its limit of {VERSIONS_MAX} versions; "
                    "send the request again to continue",
                )
            key, revision = page.next_after
            which = None if revision is None else VersionSelector(revision)
