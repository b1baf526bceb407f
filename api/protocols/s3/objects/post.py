"""Handles PostObject, the upload from an HTML form.

The fields before the file are checked like the headers of other requests (see `api.protocols.s3.dialect`). The checks
are, in order: the policy's signature, the policy's conditions, the signer's permission to write the key, and
unsupported features. A form without a policy is anonymous. The file is read only after these checks. The object is
committed only after the entire form has arrived, and only if the policy allows its size. Source: S3, 'Browser-based
uploads using POST'.
"""

import re
import time
from collections import deque
from collections.abc import Callable, Mapping
from copy import replace
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote, urlsplit, urlunsplit

import trio

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS, Context, Principal, tag_condition_keys
from api.core.encryption.headers import (
    parse_encryption_headers,
)
from api.core.operations.buckets import Buckets
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.minio_keys import MinioKeys
from api.core.operations.names import decode_key
from api.core.operations.objects import Objects
from api.core.operations.values import ObjectDescription, WriteResult
from api.protocols.s3.auth.authentication import Keys, authenticate_access_key
from api.protocols.s3.formats.acl import CANNED
from api.protocols.s3.formats.headers import METADATA, parse_object_metadata, without_empty_headers
from api.protocols.s3.formats.lifecycle import expiration_headers
from api.protocols.s3.formats.multipart_form import (
    Event,
    FieldRead,
    FileBegan,
    FileData,
    FileEnded,
    FormParser,
    parse_boundary,
)
from api.protocols.s3.formats.owners import EXPECTED_OWNER, check_expected_owner
from api.protocols.s3.formats.tagging import parse_tagging
from api.protocols.s3.objects.put import write_result_headers
from api.protocols.s3.permissions.condition_keys import request_condition_keys
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.protocol import checksums, xml
from api.protocols.s3.protocol.address import object_url
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.operations import BY_NAME
from api.protocols.s3.protocol.request import Signature
from api.protocols.s3.protocol.unsupported_headers import check_header_supported
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.messages import Request, RequestBody, Response
from api.runtime.http.tags import OBJECT_TAGS_MAX
from cluster.limits import Limits
lazy from api.protocols.s3.auth.post_policy import Policy, SizeRange, parse_policy
lazy from api.protocols.s3.auth.post_signature import PostClaim, parse_form_signature, verify_form_signature

_FILENAME = "${filename}"
_OBJECT_HEADER_PREFIXES = ("x-amz-", "if-")
_PUT = BY_NAME["PutObject"]
_URL = re.compile(r"[!-~]+")


@dataclass(frozen=True, slots=True)
class FormUploadHandler:
    """The handler for uploads from HTML forms (PostObject). `v2` also allows Signature Version 2."""

    keys: Keys
    authorizer: Authorizer
    buckets: Buckets
    objects: Objects
    lifecycles: Lifecycles
    new_objects: NewObjectAuthorizer
    limits: Limits
    v2: bool
    domains: tuple[str, ...]
    now: Callable[[], float] = time.time
    minio_keys: MinioKeys | None = None

    async def handle(self, request: Request, bucket: str) -> Response:
        """Authenticate and authorize a form upload, and store its file as an object. Raises TrilithError on failure."""
        form = _FormReader(request.body, parse_boundary(request.headers.get("content-type", "")))
        started = trio.current_time()
        fields, filename = await form.read_fields()
        # The deadline limits the work of the server, not the time that the client took to send the fields.
        request = replace(request, deadline=request.deadline + trio.current_time() - started)
        fields = {name: value.replace(_FILENAME, filename) for name, value in fields.items()}
        request.notes.record_action("s3:PutObject", f"arn:aws:s3:::{bucket}/{fields.get('key', '')}")
        principal, policy, signature = await self._authenticate(fields, request)
        if policy is not None:
            policy.check(fields, bucket=bucket, now=self.now())
        fields = without_empty_headers(fields, request.method) | ({"key": fields["key"]} if "key" in fields else {})
        request = replace(request, headers=without_empty_headers(request.headers, request.method))
        call = Call(principal, request.deadline, request.request_id, notes=request.notes, post=True)
        if self.minio_keys and "key" in fields:
            fields["key"] = await self.minio_keys.resolve(bucket, fields["key"], call)
        as_headers = {**fields, CANNED: fields["acl"]} if "acl" in fields else fields
        given = replace(request, headers=_equivalent_put_headers(request.headers, as_headers))
        facts = partial(request_condition_keys, given, "PostObject", {}, signature, self.now())
        context = Context(request.client, facts).with_condition_keys(tag_condition_keys(_parse_form_tags(fields)))
        await self.authorizer.require("s3:PutObject", bucket, fields.get("key", ""), call, context)
        await check_expected_owner(self.buckets, bucket, request.headers.get(EXPECTED_OWNER), call)
        for operation, named in ((BY_NAME["PostObject"], request.headers), (_PUT, fields)):
            for name, value in named.items():
                check_header_supported(name, value, operation)
        key, description = _parse_form_key(fields), self._parse_metadata(fields)
        new = await self.new_objects.authorize(
            as_headers, description, (bucket, key), call, context, parse_encryption_headers(request, fields)
        )
        written = await self.objects.put(
            bucket,
            key,
            new,
            form.open_file(None if policy is None else policy.size_range),
            size=None,
            expected=checksums.expected_digests(fields, None, checksums.DEFAULT),
            condition=NO_CONDITION,
            call=call,
        )
        url = object_url(request, self.domains, bucket, key, like_minio=self.new_objects.like_minio)
        response = _build_success_response(written, fields, url)
        expires = expiration_headers(await self.lifecycles.expiration_of_written_version(written, call))
        return replace(response, headers=(*response.headers, *expires))

    async def _authenticate(
        self, fields: Mapping[str, str], request: Request
    ) -> tuple[Principal, Policy | None, Signature | None]:
        claim = parse_form_signature(fields, v2=self.v2)
        if claim is None:
            return ANONYMOUS, None, None
        signer, _ = await authenticate_access_key(
            self.keys, claim, lambda secret: verify_form_signature(claim, secret, self.now()), request
        )
        return signer.principal, parse_policy(fields["policy"]), _signature_attributes(claim)

    def _parse_metadata(self, fields: Mapping[str, str]) -> ObjectDescription:
        """Parse the object's metadata and tags from the form fields."""
        if "x-amz-tagging" in fields:
            text = "A form upload cannot use x-amz-tagging; send the tags as XML in the field 'tagging'."
            raise invalid_argument("x-amz-tagging", fields["x-amz-tagging"], text)
        return replace(parse_object_metadata(fields, self.limits), tags=_parse_form_tags(fields))


class _FormReader:
    """Reads a form from a request body. Call `read_fields` first, then iterate to get the file's data."""

    def __init__(self, body: RequestBody, boundary: bytes) -> None:
        self._pieces = aiter(body)
        self._form = FormParser(boundary)
        self._events: deque[Event] = deque()
        self._range: SizeRange | None = None
        self._size = 0

    async def read_fields(self) -> tuple[dict[str, str], str]:
        """Read the fields before the file, and return them with the file's name. Raises Refused if the form is
        malformed."""
        fields: dict[str, str] = {}
        while True:
            event = await self._next_event()
            if isinstance(event, FileBegan):
                return fields, event.filename
            assert isinstance(event, FieldRead), "the parser should have refused a form without a file"
            if event.name not in fields:
                fields[event.name] = event.value
            # Join repeated metadata fields: one policy condition covers all their values (S3, 'HTML forms').
            elif event.name.startswith(METADATA):
                fields[event.name] += f",{event.value}"
            else:
                shown = "" if "-customer-key" in event.name else event.value
                raise invalid_argument(event.name, shown, "This form field is given more than once.")

    def open_file(self, size_range: SizeRange | None) -> RequestBody:
        """Return the file's data as a stream, which can be read only once.

        The stream reads the rest of the form before it ends. It raises Refused if the form is malformed or the file's
        size is outside `size_range`.
        """
        self._range = size_range
        return self

    def __aiter__(self) -> _FormReader:
        return self

    async def __anext__(self) -> bytes:
        match await self._next_event():
            case FileData(data):
                self._size += len(data)
                if self._range is not None and self._size > self._range.maximum:
                    self._range.check(self._size)
                return data
            case FileEnded() if self._range is not None:
                self._range.check(self._size)
        async for piece in self._pieces:
            self._form.feed(piece)
        self._form.end()
        raise StopAsyncIteration

    async def _next_event(self) -> Event:
        while not self._events:
            try:
                piece = await anext(self._pieces)
            except StopAsyncIteration:
                self._form.end()
                raise
            self._events.extend(self._form.feed(piece))
        return self._events.popleft()


def _equivalent_put_headers(headers: Mapping[str, str], fields: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of a PutObject that is equivalent to the form upload, for evaluating policy conditions.

    For example, a policy that requires `x-amz-acl` must not be satisfied by a header of the POST request, because the
    upload ignores that header. Likewise, a field that only affects copies must not satisfy a condition.
    """
    general = {name: value for name, value in headers.items() if not name.startswith(_OBJECT_HEADER_PREFIXES)}
    stored = {name: value for name, value in fields.items() if _PUT.uses_header(name) and not name.startswith("if-")}
    return general | stored


def _parse_form_tags(fields: Mapping[str, str]) -> dict[str, str]:
    """Parse the form's `tagging` field. Raises Refused (MalformedXML, InvalidTag) if it is invalid."""
    tags = fields.get("tagging")
    return {} if tags is None else parse_tagging(xml.parse(tags.encode(), "Tagging"), tags_max=OBJECT_TAGS_MAX)


def _signature_attributes(claim: PostClaim) -> Signature:
    if claim.scope is None:
        return Signature("POST", "AWS")
    return Signature("POST", "AWS4-HMAC-SHA256", claim.signed_at)


def _parse_form_key(fields: Mapping[str, str]) -> str:
    """Return the object key in the form. Raises Refused (InvalidArgument, KeyTooLong, InvalidKey) if it is missing or
    invalid."""
    key = fields.get("key")
    if key is None:
        text = (
            "Bucket POST must contain a field named 'key'.  If it is specified, please check the order of the fields."
        )
        raise invalid_argument("key", "", text)
    if not key:
        raise invalid_argument("key", "", "User key must have a length greater than 0.")
    return decode_key(key.encode())


def _build_success_response(written: WriteResult, fields: Mapping[str, str], url: str) -> Response:
    headers = write_result_headers(written) + checksums.checksum_headers(written.checksums)
    redirect = _success_redirect_url(fields, written)
    if redirect is not None:
        return Response(303, (("location", redirect), *headers))
    headers.insert(0, ("location", url))
    match fields.get("success_action_status"):
        case "200":
            return Response(200, tuple(headers))
        case "201":
            key = xml.replace_invalid_characters(written.key)
            facts = [("Location", url), ("Bucket", written.bucket), ("Key", key), ("ETag", f'"{written.etag}"')]
            body = xml.document("PostResponse", [xml.element(*fact) for fact in facts], namespace=False)
            return Response(201, (("content-type", "application/xml"), *headers), body)
        case _:
            return Response(204, tuple(headers))


def _success_redirect_url(fields: Mapping[str, str], written: WriteResult) -> str | None:
    """Return the URL to redirect the browser to after the upload, or None if the form has no valid redirect. S3 also
    ignores an invalid URL."""
    target = fields.get("success_action_redirect", fields.get("redirect", ""))
    if not _URL.fullmatch(target):
        return None
    try:
        parts = urlsplit(target)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
            return None
    except ValueError:
        return None
    facts = {"bucket": written.bucket, "key": written.key, "etag": f'"{written.etag}"'}
    query = "&".join(f"{name}={quote(value, safe='')}" for name, value in facts.items())
    return urlunsplit(parts._replace(query=f"{parts.query}&{query}" if parts.query else query))
