"""Authorizes the import headers of `api.protocols.s3.formats.originals`, which preserve version ids and dates, or
suppress notifications.

A caller who sets ids and dates can forge a bucket's history, and a caller who suppresses notifications can hide a
change. So both need a permission that `s3:*` does not grant, and a header signature, which the user of a presigned URL
cannot create.
The root key, the account that owns the bucket and an identity policy with the action `*` have that permission,
`trilith:ImportVersions`. A bucket policy cannot grant it.
"""

from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.policies.actions import IMPORT_VERSIONS
from api.protocols.s3.formats.locks import parse_boolean_header
from api.protocols.s3.formats.originals import ORIGINAL, QUIET, parse_original_attributes
from api.protocols.s3.permissions.signed_headers import require_signed_headers
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.unsupported_headers import FORCE_DELETE
from api.runtime.http.version_ids import version_id_of
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.originals import revision_from_version_id
from metaraft.protocol.queries.objects import GetObject

_VERSION_CREATING_OPERATIONS = ("PutObject", "CreateMultipartUpload", "CompleteMultipartUpload", "DeleteObject")
_OBJECT_CHANGING_OPERATIONS = (
    *_VERSION_CREATING_OPERATIONS,
    *("DeleteObjects", "PutObjectTagging", "DeleteObjectTagging", "PutObjectAcl"),
    *("PutObjectRetention", "PutObjectLegalHold"),
)


@dataclass(frozen=True, slots=True)
class ImportHeaderAuthorizer:
    """Validates and authorizes the import headers (`ORIGINAL`, `QUIET`) before an operation's handler runs."""

    meta: AccessMetadata
    authorizer: Authorizer

    async def authorize_and_record_headers(self, request: S3Request) -> None:
        """Authorize the `ORIGINAL` and `QUIET` headers, and record their values in the request's `Call`.

        Raises Refused: InvalidArgument for an invalid use, AccessDenied.
        """
        headers, call, operation = request.headers, request.call, request.operation.name
        if (text := headers.get(ORIGINAL)) is not None:
            if operation not in _VERSION_CREATING_OPERATIONS or "versionId" in request.query or FORCE_DELETE in headers:
                message = (
                    f"The header {ORIGINAL} is allowed only in PutObject, CreateMultipartUpload, "
                    "CompleteMultipartUpload and a DeleteObject that creates a delete marker"
                )
                raise invalid_argument(ORIGINAL, text, message)
            call.original = parse_original_attributes(text)
        call.is_quiet = operation in _OBJECT_CHANGING_OPERATIONS and parse_boolean_header(headers, QUIET)
        if used := [ORIGINAL] * (text is not None) + [QUIET] * call.is_quiet:
            require_signed_headers(request, *used)
            await self.authorizer.require(IMPORT_VERSIONS, request.bucket, "", call, request.context)

    async def version_import_support(self, request: S3Request) -> str:
        """Return the value of the `KEEPS_ORIGINALS` response header, which states whether the caller may import
        versions into the bucket."""
        name = ObjectName(request.bucket, "")
        return "yes" if await self.authorizer.allows(IMPORT_VERSIONS, name, request.call, request.context) else "right"

    async def version_id_for_revision(self, bucket: str, key: str, revision: str, call: Call) -> str:
        """Return the version id of the object version with this revision. The request is then authorized for that id.

        If there is no such version, return an id that Trilith never generates.
        """
        query = GetObject(bucket, key, with_holders=False, which=VersionSelector(revision_from_version_id(revision)))
        try:
            return version_id_of((await self.meta.read(query, deadline=call.deadline, trace_id=call.trace_id)).version)
        except Refused:
            return f"{0:016x}"
