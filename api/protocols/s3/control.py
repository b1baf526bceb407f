"""The calls of S3 Control on the tags of a bucket: ListTagsForResource, TagResource and UntagResource.

S3 Control is an API of its own with the signatures of S3. Its requests have the header `x-amz-account-id`, so a bucket
may still have the name that their paths begin with. SDKs also put the account in front of the host name, which is
ignored. The tags are those of GetBucketTagging. Source: S3 API reference, 'Amazon S3 Control'.
"""

from collections.abc import Callable, Mapping
from copy import replace
from dataclasses import dataclass
from urllib.parse import unquote

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call, invocation_id
from api.core.access.principal import Context
from api.core.operations.buckets import Buckets
from api.core.operations.settings.tags import TAGS
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.formats.owners import require_owner
from api.protocols.s3.formats.tagging import parse_tags, tag_elements
from api.protocols.s3.permissions.bucket_tags import require_tagging
from api.protocols.s3.permissions.condition_keys import request_facts
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.errors import STATUS, invalid_argument, s3_code, s3_message
from api.protocols.s3.protocol.operation import Operation
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import no_content, xml_response
from api.protocols.s3.protocol.unsupported_headers import not_implemented
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.tags import BUCKET_TAGS_MAX, check_tags
from cluster.errors import Refused, TrilithError, refused_as

_ACCOUNT = "x-amz-account-id"
_PATH = b"/v20180820/"
_TAGS_PATH = _PATH + b"tags/"
_BUCKET_ARN = "arn:aws:s3:::"
_NAMESPACE = "http://awss3control.amazonaws.com/doc/2018-08-20/"
_OPERATIONS = {"GET": "ListTagsForResource", "POST": "TagResource", "DELETE": "UntagResource"}


def is_control_call(request: Request) -> bool:
    """Whether a request is meant for S3 Control."""
    return _ACCOUNT in request.headers and request.path.startswith(_PATH)


@dataclass(frozen=True, slots=True)
class ControlApi:
    """Handles requests of S3 Control. `now` is the wall clock."""

    authentication: SignatureAuthentication
    authorizer: Authorizer
    buckets: Buckets
    now: Callable[[], float]

    async def handle(self, request: Request) -> Response:
        """The response to a request, also for an error."""
        try:
            opened = await self._open(request)
            match request.method:
                case "GET":
                    return await self._list(opened)
                case "POST":
                    return await self._change(opened, await _added(opened), ())
                case _:
                    return await self._change(opened, {}, _removed(request.query))
        except TrilithError as error:
            return _error_response(error, request.request_id)

    async def _open(self, request: Request) -> S3Request:
        """Authenticate a request, and find its operation and bucket."""
        sender = await self.authentication.authenticate_control(request)
        name = _OPERATIONS.get(request.method)
        if name is None or not request.path.startswith(_TAGS_PATH):
            raise not_implemented("an operation of S3 Control other than those on the tags of a bucket")
        request.notes.operation = name
        arn = unquote(request.path.removeprefix(_TAGS_PATH))
        if not arn.startswith(_BUCKET_ARN):
            raise Refused("InvalidURI", f"{arn[:200]!r} is not the ARN of a bucket, which is {_BUCKET_ARN}NAME")
        call = Call(
            sender.principal, request.deadline, request.request_id, invocation_id(request.headers), notes=request.notes
        )
        context = Context(request.client, lambda: request_facts(request, name, {}, sender.signature, self.now()))
        operation, bucket = Operation(name, request.method, "bucket"), arn.removeprefix(_BUCKET_ARN)
        return S3Request(request, operation, bucket, "", {}, call, sender.payload, context)

    async def _authorize(self, request: S3Request, added: Mapping[str, str], removed: tuple[str, ...]) -> None:
        """The account in the request must be that of the caller or of the bucket. Raises Refused."""
        await require_tagging(self.authorizer, f"s3:{request.operation.name}", request, added, removed)
        account = request.headers[_ACCOUNT]
        if account != request.call.principal.caller.account_id:
            await require_owner(self.buckets, request.bucket, account, request.call)

    async def _list(self, request: S3Request) -> Response:
        await self._authorize(request, {}, ())
        tags = xml.group("Tags", *tag_elements(await TAGS.get(self.buckets, request.bucket, request.call) or {}))
        root = "ListTagsForResourceResult"
        return xml_response(f'{xml.DECLARATION}<{root} xmlns="{_NAMESPACE}">{tags}</{root}>'.encode())

    async def _change(self, request: S3Request, added: Mapping[str, str], removed: tuple[str, ...]) -> Response:
        def changed(tags: dict[str, str] | None) -> dict[str, str] | None:
            kept = {key: value for key, value in (tags or {}).items() if key not in removed}
            return check_tags({**kept, **added}, BUCKET_TAGS_MAX) or None

        await self._authorize(request, added, removed)
        # After this code Terraform uses PutBucketTagging, as in the regions of AWS that lack these calls.
        with refused_as("LevelTooLow", "MethodNotAllowed"):
            await TAGS.update(self.buckets, request.bucket, changed, request.call, (dict(added), removed))
        return no_content()


async def _added(request: S3Request) -> dict[str, str]:
    """The tags in the body of TagResource."""
    document = await read_document(request, "TagResourceRequest")
    xml.check_children(document, "Tags")
    return parse_tags(xml.required_child(document, "Tags"), most=BUCKET_TAGS_MAX)


def _removed(query: bytes) -> tuple[str, ...]:
    """The keys in the query of UntagResource, which repeats its parameter for each key."""
    keys = tuple(value for item in query.split(b"&") for name, value in parse_query(item).items() if name == "tagKeys")
    if len(keys) > BUCKET_TAGS_MAX:
        raise invalid_argument("tagKeys", keys[-1], f"At most {BUCKET_TAGS_MAX} keys are allowed, not {len(keys)}")
    return keys


def _error_response(error: TrilithError, request_id: str) -> Response:
    """An error with the codes of S3, in the envelope of S3 Control."""
    code = s3_code(error)
    message = xml.readable(s3_message(error))
    described = xml.group("Error", xml.element("Code", code), xml.element("Message", message))
    body = xml.document("ErrorResponse", [described, xml.element("RequestId", request_id)], namespace=False)
    response = xml_response(body, ("x-error-code", code))
    return replace(response, status=STATUS[code], error_code=code)
