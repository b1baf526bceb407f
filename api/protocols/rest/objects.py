"""REST routes for requests on objects: PUT (also copies), GET, HEAD, DELETE.

The checksums of an object under SSE-KMS or SSE-C are encrypted, so listings omit them.
"""

from functools import partial

from quart import Blueprint

from api.core.access.cache_headers import HEADERS_REPEATED_IN_304, with_cache_headers
from api.core.access.locks import may_bypass_governance, may_read_entire_lock, object_lock_visible_to_caller
from api.core.encryption.headers import (
    SOURCE_CUSTOMER,
    encryption_headers,
    parse_customer_key,
    parse_encryption_headers,
)
from api.core.operations.object_reads import check_not_archived
from api.core.operations.values import MetadataChanges, NewObject, reported_version_id
from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response, object_written_response, require_no_body, version_headers
from api.protocols.rest.digests import expected_digests
from api.protocols.rest.headers import (
    COPY_SOURCE,
    METADATA_DIRECTIVE,
    METADATA_PREFIX,
    check_body_size,
    copy_replaces_metadata,
    parse_boolean_parameter,
    parse_copy_source,
    parse_object_metadata,
    requested_version,
)
from api.protocols.rest.request import IN_DEFAULT_BUCKET, current_request, operations, request, services
from api.protocols.rest.unsupported_headers import refuse_headers_that_contradict_copy, refuse_metadata_of_copy
from api.runtime.http.conditions import (
    NO_CONDITION,
    deciding_condition_header,
    evaluate_read_conditions,
    http_date,
    if_range_allows_range,
    parse_conditions,
    precondition_failed,
)
from api.runtime.http.messages import Response
from api.runtime.http.ranges import Span, content_range, parse_range, requested_start_and_length
from api.runtime.http.storage_classes import requested_storage_class, storage_class_headers
from api.runtime.openapi.operations import described
from api.runtime.openapi.parameters import CONDITIONS, CONTENT_HEADERS, NEW_OBJECT_HEADERS
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Version
from metaraft.protocol.queries.objects import ObjectFound
from trilith._protocol import schema
from trilith._protocol.content_check import CHECK_CONTENT, requests_content_check

blueprint = Blueprint("objects", __name__)


@blueprint.put("/buckets/<name:bucket>/objects/<rest:key>")
@blueprint.put("/objects/<rest:key>", defaults=IN_DEFAULT_BUCKET)
@described(
    action="s3:PutObject",
    body=bytes | None,
    returns=schema.ObjectStored,
    status=(200, 201),
    headers=(*CONTENT_HEADERS, *CONDITIONS, *NEW_OBJECT_HEADERS, "X-Metadata-Directive"),
    logged_as="object",
)
async def put_object() -> Response:
    """Upload an object, or copy it from X-Copy-Source. Returns 201 if the key was new, otherwise 200."""
    headers = request.message.headers
    refuse_headers_that_contradict_copy(headers)
    condition = parse_conditions(headers)
    if COPY_SOURCE in headers:
        return await _copy_object()
    expected = expected_digests(headers)
    written = await operations.objects.put(
        request.bucket,
        request.key,
        NewObject(
            parse_object_metadata(headers, services.config.limits, request.key),
            encryption=parse_encryption_headers(request.message),
            storage_class=requested_storage_class(headers),
        ),
        request.message.body,
        size=check_body_size(request.message.length, services.config.limits),
        expected=expected,
        condition=condition,
        call=request.call,
    )
    return object_written_response(written)


async def _copy_object() -> Response:
    headers = request.message.headers
    require_no_body(request.message, f"a request with {COPY_SOURCE}")
    if METADATA_DIRECTIVE not in headers:
        refuse_metadata_of_copy(headers)
    source = parse_copy_source(headers)
    names = ObjectName(source.bucket, source.key, source.version), ObjectName(request.bucket, request.key)
    written = await operations.objects.copy(
        source,
        (request.bucket, request.key),
        NewObject(
            MetadataChanges(
                parse_object_metadata(headers, services.config.limits, request.key)
                if copy_replaces_metadata(headers)
                else None
            ),
            encryption=parse_encryption_headers(request.message),
            storage_class=requested_storage_class(headers),
        ),
        source_condition=parse_conditions(headers, f"{COPY_SOURCE}-"),
        condition=parse_conditions(headers),
        call=request.call,
        require_tags=partial(services.authorizer.authorize_tag_copy, *names, request.call, request.context),
        source_key=parse_customer_key(request.message, SOURCE_CUSTOMER),
    )
    return object_written_response(written)


@blueprint.route("/buckets/<name:bucket>/objects/<rest:key>", methods=["GET", "HEAD"])
@blueprint.route("/objects/<rest:key>", methods=["GET", "HEAD"], defaults=IN_DEFAULT_BUCKET)
@described(
    action="s3:GetObject",
    returns=(bytes, schema.ObjectMetadata),
    status=(200, 206, 304),
    headers=("Range", *CONDITIONS, *CHECK_CONTENT),
    query=("metadata", "version"),
    logged_as="object",
)
async def get_object() -> Response:
    """Download an object or a byte range of it. With `?metadata`, get its metadata as JSON instead. `?version=ID`
    selects a version other than the current one. HEAD returns the same headers without a body."""
    return await _read_object(as_json="metadata" in request.query)


@blueprint.get("/buckets/<name:bucket>/metadata/<rest:key>")
@described(
    action="s3:GetObject",
    returns=schema.ObjectMetadata,
    status=(200, 304),
    headers=(*CONDITIONS, *CHECK_CONTENT),
    query=("version",),
    logged_as="object",
)
async def get_object_metadata() -> Response:
    """Get an object's metadata as JSON. Unlike `?metadata`, this route has a single type of response, which generated
    clients need."""
    return await _read_object(as_json=True)


async def _read_object(*, as_json: bool) -> Response:
    current = current_request.get()
    message, query, key, call = current.message, current.query, current.key, current.call
    headers, objects = message.headers, current.services.operations.objects
    head = message.method == "HEAD"
    offset, length = requested_start_and_length(headers.get("range"))
    found = await objects.find(
        current.bucket,
        key,
        call,
        with_holders=not (head or as_json),
        version=requested_version(query),
        offset=offset,
        length=length,
    )
    arguments = found, key, parse_customer_key(message), call
    if as_json:  # works without the encryption key, but includes the encrypted checksums only with it
        unlocked = await objects.try_decrypt_checksums(*arguments)
    elif head:
        unlocked = await objects.decrypt_object_key(*arguments, "checksums")
    else:
        check_not_archived(found, key)
        unlocked = await objects.decrypt_object_key(*arguments)
    found, version = unlocked.found, unlocked.found.version
    fields = with_cache_headers(_object_headers(found), found, headers, call)
    if (condition := parse_conditions(headers)) is not NO_CONDITION:
        verdict = evaluate_read_conditions(condition, version.etag, version.created_ms)
        if verdict == "failed":
            raise precondition_failed(key, deciding_condition_header(condition, verdict))
        if verdict == "not_modified":
            repeated = [one for one in fields if one[0] in HEADERS_REPEATED_IN_304]
            return Response(304, (*_cache_validator_headers(found), *repeated))
    if as_json:
        return await _metadata_response(found)
    span: Span | None = None
    if "range" in headers and if_range_allows_range(headers.get("if-range"), version.etag, version.created_ms):
        span = parse_range(headers["range"], version.size)
    fields += encryption_headers(unlocked.encryption)
    status = 200
    if span is None:
        span = Span(0, version.size)
    else:
        status = 206
        fields.append(("content-range", content_range(span, version.size)))
    length = span.stop - span.start
    if head:
        return Response(status, tuple(fields), length=length)
    content = objects.open_content(found, span, call, unlocked.key, prefers_bytes=not message.edge)
    if isinstance(content, bytes):
        return Response(status, tuple(fields), content, length=length)
    return Response(status, tuple(fields), stream=content, length=length)


async def _metadata_response(found: ObjectFound) -> Response:
    name = ObjectName(request.bucket, request.key, requested_version(request.query))
    lock, call, context = found.version.lock, request.call, request.context
    is_hidden = found.bucket.lock is not None and not await may_read_entire_lock(
        services.authorizer, name, call, context
    )
    if is_hidden:
        lock = await object_lock_visible_to_caller(services.authorizer, name, lock, call, context)
    described = descriptions.object_metadata(name.key, found, lock, is_hidden=is_hidden)
    if requests_content_check(request.message.headers) and await operations.objects.is_version_unreadable(
        found, name.key, call
    ):
        described.unreadable = True
    return json_response(200, described, ("etag", f'"{found.version.etag}"'), *_version_headers(found))


@blueprint.delete("/buckets/<name:bucket>/objects/<rest:key>")
@blueprint.delete("/objects/<rest:key>", defaults=IN_DEFAULT_BUCKET)
@described(action="s3:DeleteObject", headers=CONDITIONS, query=("version", "bypass"), logged_as="object")
async def delete_object() -> Response:
    """Delete an object, or create a delete marker in a versioned bucket. With `?version=ID`, delete that version
    permanently. Returns 204, even if the object does not exist."""
    name, call = ObjectName(request.bucket, request.key, requested_version(request.query)), request.call
    is_bypass_requested = parse_boolean_parameter(request.query, "bypass") and name.which is not None
    bypass = is_bypass_requested and await may_bypass_governance(services.authorizer, name, call, request.context)
    deleted = await operations.objects.delete(
        name.bucket, name.key, parse_conditions(request.message.headers), call, version=name.which, bypass=bypass
    )
    marker = [("x-delete-marker", "true")] if deleted.delete_marker else []
    return Response(204, (*marker, *version_headers(deleted.version_id)))


def _version_headers(found: ObjectFound) -> list[tuple[str, str]]:
    return version_headers(reported_version_id(found.bucket, found.version))


def _cache_validator_headers(found: ObjectFound) -> list[tuple[str, str]]:
    version = found.version
    modified = http_date(version.created_ms)
    return [("etag", f'"{version.etag}"'), ("last-modified", modified), *_version_headers(found)]


def _object_headers(found: ObjectFound) -> list[tuple[str, str]]:
    version = found.version
    headers = [
        ("content-type", version.content_type),
        ("etag", f'"{version.etag}"'),
        ("last-modified", http_date(version.created_ms)),
        ("accept-ranges", "bytes"),
        ("x-revision", str(version.revision)),
        ("x-content-type-options", "nosniff"),
        *_version_headers(found),
        *storage_class_headers(found.version),
        *_checksum_headers(version),
    ]
    headers += version.headers.items()
    headers += [(METADATA_PREFIX + name, value) for name, value in version.user_metadata.items()]
    return headers


def _checksum_headers(version: Version) -> list[tuple[str, str]]:
    """Return the headers with the full-object checksums. A multipart object has only the CRC64NVME."""
    found = {
        "repr-digest": descriptions.repr_digest(version.checksums),
        "x-crc64nvme": descriptions.checksum_hex(version.checksums, "CRC64NVME"),
    }
    return [(name, value) for name, value in found.items() if value is not None]
