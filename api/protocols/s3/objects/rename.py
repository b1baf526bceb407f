"""Handles RenameObject, which atomically changes an object's key within its bucket. S3 supports it only for directory
buckets.

The object keeps its ETag, checksums, metadata, tags, owner, ACL, storage class and encryption. In a versioned bucket,
both the old and the new version count against quotas.

Source: S3 API reference, 'RenameObject'. The examples there specify the source both as `BUCKET/KEY` and as `KEY`.
So a key that itself starts with `BUCKET/` must be given in the first form.
"""

import re
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes

from api.core.access.authorizer import Authorizer
from api.core.operations.names import decode_key
from api.core.operations.transactions.permissions import StepAuthorizer
from api.core.operations.transactions.steps import Rename
from api.core.operations.transactions.transactions import Transactions
from api.core.operations.values import WriteResult
from api.protocols.s3.formats.headers import refuse_version_id, written_version_id_headers
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.lookup import add_s3_error_details
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.conditions import parse_conditions
from api.runtime.http.messages import ObjectOutcome, Response
from cluster.errors import Refused, TrilithError
from metaraft.protocol.envelope import ObjectName

_SOURCE = "x-amz-rename-source"
_TOKEN = "x-amz-client-token"  # noqa: S105 - the name of a header
_VALID_TOKEN = re.compile(r"[!-~]{1,64}")


@dataclass(frozen=True, slots=True)
class RenameHandler:
    """The handler of RenameObject."""

    transactions: Transactions
    authorizer: Authorizer

    async def put(self, request: S3Request) -> Response:
        refuse_version_id(request.query)
        headers, call, source = request.headers, request.call, _parse_rename_source(request)
        if (token := headers.get(_TOKEN)) is not None:
            if not _VALID_TOKEN.fullmatch(token):
                raise invalid_argument(_TOKEN, token, "A client token must have 1 to 64 visible ASCII characters")
            call.idempotency = token
        name = ObjectName(request.bucket, request.key)
        step = Rename(name, parse_conditions(headers), source, parse_conditions(headers, f"{_SOURCE}-"))
        permissions = StepAuthorizer(self.authorizer, request.context)
        code = "OutcomeUnknown"  # the audit log gets this code if the request is cancelled
        try:
            done = await self.transactions.run([step], permissions, call, [call.notes], is_token=token is not None)
            code = ""
        except TrilithError as error:
            code = error.code
            raise (add_s3_error_details(error, source.key) if isinstance(error, Refused) else error) from None
        finally:
            # Log the new key; the audit entry's resource is the old key.
            call.notes.objects = [ObjectOutcome(name.key, "", code, "")]
        # A retried rename also counts as authorized, because its first attempt was authorized.
        call.authorization.confirmed = True
        written = WriteResult.from_commit((name.bucket, name.key), done.results[0])
        return Response(200, (("etag", f'"{written.etag}"'), *written_version_id_headers(written)), length=0)


def _parse_rename_source(request: S3Request) -> ObjectName:
    value = request.headers.get(_SOURCE, "")
    key = unquote_to_bytes(value).removeprefix(b"/").removeprefix(f"{request.bucket}/".encode())
    if not key:
        raise invalid_argument(_SOURCE, value, "Rename Source must name an object of this bucket: bucket/key")
    if "?versionId=" in value:
        raise invalid_argument(_SOURCE, value, "Only the current version of an object can be renamed")
    return ObjectName(request.bucket, decode_key(key))
