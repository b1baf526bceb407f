"""The S3 Control operations for bucket tags: ListTagsForResource, TagResource and UntagResource.

S3 Control is a separate API that uses S3's signatures. Its requests are recognized by the header `x-amz-account-id`, so
a bucket may still be named like the first segment of their paths. SDKs also prefix the host name with the account,
which is ignored. The operations use the same tags as GetBucketTagging. Source: S3 API reference, 'Amazon S3 Control'.
"""

from collections.abc import Callable, Mapping
from copy import replace
from dataclasses import dataclass
from urllib.parse import unquote

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call, sdk_invocation_id
from api.core.access.principal import Context
from api.core.operations.buckets import Buckets
from api.core.operations.settings.tags import TAGS
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.formats.owners import check_expected_owner
from api.protocols.s3.formats.tagging import parse_tags, tag_elements
from api.protocols.s3.permissions.bucket_tags import authorize_bucket_tagging
from api.protocols.s3.permissions.condition_keys import request_condition_keys
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.errors import STATUS, invalid_argument, s3_error_code, s3_error_message
from api.protocols.s3.protocol.operation import Operation
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import no_content_response, xml_response
from api.protocols.s3.protocol.unsupported_headers import not_implemented_error
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.tags import BUCKET_TAGS_MAX, check_tags
from cluster.errors import Refused, TrilithError

_ACCOUNT = "x-amz-account-id"
_PATH = b"/v20180820/"
_TAGS_PATH = _PATH + b"tags/"
_BUCKET_ARN = "arn:aws:s3:::"
_NAMESPACE = "http://awss3control.amazonaws.com/doc/2018-08-20/"
_OPERATIONS = {"GET": "ListTagsForResource", "POST": "TagResource", "DELETE": "UntagResource"}


def is_s3_control_request(request: Request) -> bool:
    """Return whether a request is addressed to the S3 Control API."""
    return _ACCOUNT in request.headers and request.path.startswith(_PATH)


@dataclass(frozen=True, slots=True)
class S3ControlApi:
    """Handles requests of S3 Control. `now` is the wall clock."""

    authentication: SignatureAuthentication
    authorizer: Authorizer
    buckets: Buckets
    now: Callable[[], float]

    async def handle(self, request: Request) -> Response:
        """Handle an S3 Control request. Errors are returned as responses, not raised."""
        try:
            opened = await self._authenticate_and_route(request)
            match request.method:
                case "GET":
                    return await self._list_tags(opened)
                case "POST":
                    return await self._update_tags(opened, await _read_tags_to_add(opened), ())
                case _:
                    return await self._update_tags(opened, {}, _parse_tag_keys_to_remove(request.query))
        except TrilithError as error:
            return _error_response(error, request.request_id)

    async def _authenticate_and_route(self, request: Request) -> S3Request:
        """Authenticate a request, and find its operation and bucket."""
        sender = await self.authentication.authenticate_s3_control_request(request)
        name = _OPERATIONS.get(request.method)
        if name is None or not request.path.startswith(_TAGS_PATH):
            raise not_implemented_error("an S3 Control operation other than listing, adding or removing bucket tags")
        request.notes.operation = name
        arn = unquote(request.path.removeprefix(_TAGS_PATH))
        if not arn.startswith(_BUCKET_ARN):
            raise Refused("InvalidURI", f"{arn[:200]!r} is not a bucket ARN; use the form {_BUCKET_ARN}NAME")
        call = Call(
            sender.principal,
            request.deadline,
            request.request_id,
            sdk_invocation_id(request.headers),
            notes=request.notes,
        )
        context = Context(
            request.client, lambda: request_condition_keys(request, name, {}, sender.signature, self.now())
        )
        operation, bucket = Operation(name, request.method, "bucket"), arn.removeprefix(_BUCKET_ARN)
        return S3Request(request, operation, bucket, "", {}, call, sender.payload, context)

    async def _authorize_tagging_operation(
        self, request: S3Request, added: Mapping[str, str], removed: tuple[str, ...]
    ) -> None:
        """Check that the caller may perform the tagging operation, and that `x-amz-account-id` is the account of the
        caller or of the bucket's owner. Raises Refused otherwise."""
        await authorize_bucket_tagging(self.authorizer, f"s3:{request.operation.name}", request, added, removed)
        account = request.headers[_ACCOUNT]
        if account != request.call.principal.caller.account_id:
            await check_expected_owner(self.buckets, request.bucket, account, request.call)

    async def _list_tags(self, request: S3Request) -> Response:
        await self._authorize_tagging_operation(request, {}, ())
        tags = xml.group("Tags", *tag_elements(await TAGS.get(self.buckets, request.bucket, request.call) or {}))
        root = "ListTagsForResourceResult"
        return xml_response(f'{xml.DECLARATION}<{root} xmlns="{_NAMESPACE}">{tags}</{root}>'.encode())

    async def _update_tags(self, request: S3Request, added: Mapping[str, str], removed: tuple[str, ...]) -> Response:
        def apply_changes(tags: dict[str, str] | None) -> dict[str, str] | None:
            kept = {key: value for key, value in (tags or {}).items() if key not in removed}
            return check_tags({**kept, **added}, BUCKET_TAGS_MAX) or None

        await self._authorize_tagging_operation(request, added, removed)
        await TAGS.update(self.buckets, request.bucket, apply_changes, request.call, (dict(added), removed))
        return no_content_response()


async def _read_tags_to_add(request: S3Request) -> dict[str, str]:
    """Read the tags to add from the body of a TagResource request."""
    document = await read_document(request, "TagResourceRequest")
    xml.check_child_names(document, "Tags")
    return parse_tags(xml.required_child(document, "Tags"), tags_max=BUCKET_TAGS_MAX)


def _parse_tag_keys_to_remove(query: bytes) -> tuple[str, ...]:
    """Return the tag keys to remove from the query of an UntagResource request, which repeats `tagKeys` for each
    key."""
    keys = tuple(value for item in query.split(b"&") for name, value in parse_query(item).items() if name == "tagKeys")
    if len(keys) > BUCKET_TAGS_MAX:
        raise invalid_argument("tagKeys", keys[-1], f"At most {BUCKET_TAGS_MAX} tag keys are allowed, not {len(keys)}")
    return keys


def _error_response(error: TrilithError, request_id: str) -> Response:
    """Return an error response in the XML format of S3 Control, which uses S3's error codes."""
    code = s3_error_code(error)
    message = xml.replace_invalid_characters(s3_error_message(error))
    described = xml.group("Error", xml.element("Code", code), xml.element("Message", message))
    body = xml.document("ErrorResponse", [described, xml.element("RequestId", request_id)], namespace=False)
    response = xml_response(body, ("x-error-code", code))
    return replace(response, status=STATUS[code], error_code=code)
