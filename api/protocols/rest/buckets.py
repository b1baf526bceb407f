"""REST routes for buckets and their settings."""

from typing import Literal

import msgspec
from quart import Blueprint

from api.core.data.coding.bucket_schemes import SCHEME_CHOSEN_SETTING
from api.core.operations.permissions.sharing import end_permissions_of_bucket
from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response
from api.protocols.rest.headers import parse_boolean_parameter, parse_page_limit
from api.protocols.rest.listings import parse_start_marker
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.edges import SetCaching
from metaraft.protocol.compression import Compression
from metaraft.protocol.model import Scheme
from trilith._protocol import schema
lazy from api.core.operations.dependents import check_no_inventory_uses_bucket

blueprint = Blueprint("buckets", __name__)


class NewScheme(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that sets a bucket's redundancy: either a number of replicas in `copies`, or an erasure coding
    in `coded`, such as `4+2` or `auto`."""

    copies: int | None = None
    coded: str | None = None


class NewVersioning(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that sets versioning. Once enabled, versioning can be suspended but never turned off."""

    versioning: Literal["enabled", "suspended"]


class NewCaching(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that changes a bucket's caching settings. Omitted fields stay unchanged."""

    cache_control: str | None = None
    edge_responses: bool | None = None


class NewCompression(schema.BucketCompression, forbid_unknown_fields=True):
    """The request body that replaces a bucket's compression settings. With `encrypted`, the stored size of an encrypted
    object reveals how well its content compresses."""


@blueprint.put("/buckets/<name:bucket>")
@described(action="s3:CreateBucket", body=NewScheme | None, returns=schema.BucketEntry, status=201)
async def create_bucket() -> Response:
    """Create a bucket. Returns 201."""
    scheme = await _read_scheme_from_body("a new bucket, which accepts only the field copies or coded")
    settings = services.access.initial_settings()
    if scheme is not None and services.config.is_server:  # record that the client chose the redundancy
        settings |= {SCHEME_CHOSEN_SETTING: b"1"}
    bucket = await operations.buckets.create(request.bucket, request.call, scheme, settings=settings)
    return json_response(201, descriptions.bucket_entry(bucket))


async def _read_scheme_from_body(what: str) -> Scheme | None:
    """Return the redundancy scheme in the request body, or None. Raises Refused (InvalidArgument) if the cluster's
    disks cannot support it."""
    body = await request.maybe_read_json(NewScheme, what) or NewScheme()
    return await operations.buckets.choose_redundancy_scheme(body.copies, body.coded, request.call)


async def _parse_scheme_from_query() -> Scheme | None:
    copies, coded = request.query.get("copies"), request.query.get("coded")
    if copies is not None and not (copies.isascii() and copies.isdigit() and len(copies) <= 9):
        raise Refused("InvalidArgument", f"copies is {copies[:40]!r}; it must be a number")
    return await operations.buckets.choose_redundancy_scheme(
        None if copies is None else int(copies), coded, request.call
    )


@blueprint.get("/buckets/<name:bucket>/plan")
@described(action="s3:CreateBucket", query=("copies", "coded"), logged_as="bucket_plan")
async def plan_bucket() -> Response:
    """Check whether the caller could create a bucket with this name and this number of copies or erasure coding.
    Returns 204 if so."""
    await operations.buckets.check_can_create(request.bucket, await _parse_scheme_from_query(), request.call)
    return Response(204)


@blueprint.route("/buckets/<name:bucket>", methods=["GET", "HEAD"])
@described(action="s3:ListBucket", returns=schema.BucketMetadata)
async def get_bucket() -> Response:
    """Get a bucket's settings and usage. HEAD is supported too."""
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(
        200, descriptions.bucket_metadata(found, await operations.buckets.count_writable_disks(request.call))
    )


@blueprint.delete("/buckets/<name:bucket>")
@described(action="s3:DeleteBucket")
async def delete_bucket() -> Response:
    """Delete an empty bucket, and end the permissions that users, groups, roles and keys have in it. Returns 204."""
    await check_no_inventory_uses_bucket(MetaCalls(operations.meta, until=request.call.deadline), request.bucket)
    await operations.buckets.delete(request.bucket, request.call)
    await end_permissions_of_bucket(services.access, request.bucket, request.call)
    return Response(204)


@blueprint.get("/buckets")
@described(action="s3:ListAllMyBuckets", returns=schema.BucketPage, query=("limit", "after", "cursor"))
async def list_buckets() -> Response:
    """List one page of buckets. Root sees all buckets, and a user sees their own."""
    query, call = request.query, request.call
    limit = parse_page_limit(query, LIST_LIMIT_MAX)
    owner = call.principal.name if call.principal.kind == "user" else None
    scope = ("buckets", owner or "")
    found = await operations.buckets.list(parse_start_marker(services.cursors, query, scope), limit, call, owner=owner)
    # After a full page, `next_after` may be the name of another owner's bucket, which must not be revealed.
    full = len(found.buckets) == limit
    last = found.buckets[-1].name if found.more and full else found.next_after
    cursor = None if last is None else services.cursors.seal(scope, last)
    return json_response(
        200, schema.BucketPage([descriptions.bucket_entry(bucket) for bucket in found.buckets], cursor)
    )


@blueprint.get("/buckets/<name:bucket>/copies")
@described(action="s3:ListBucket", returns=schema.BucketCopies)
async def get_copies() -> Response:
    """Get a bucket's number of replicas or its erasure coding, and whether a change is in progress."""
    return await _copies_response()


async def _copies_response() -> Response:
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(
        200, descriptions.bucket_copies(found, await operations.buckets.count_writable_disks(request.call))
    )


@blueprint.put("/buckets/<name:bucket>/copies")
@described(action="s3:PutReplicationConfiguration", body=NewScheme, returns=schema.BucketCopies)
async def put_copies() -> Response:
    """Change a bucket's number of replicas or its erasure coding. A bucket with snapshots or a history also needs
    `trilith:ManageSnapshots`."""
    scheme = await _read_scheme_from_body("a number of copies or an erasure coding")
    if scheme is None:
        raise Refused("MalformedJSON", 'the body is empty; it must be like {"copies": 2} or {"coded": "4+2"}')
    await operations.rewrites.set_scheme(request.bucket, scheme, request.call)
    if services.config.is_server:
        await operations.buckets.set_setting(request.bucket, SCHEME_CHOSEN_SETTING, b"1", request.call)
    return await _copies_response()


@blueprint.get("/buckets/<name:bucket>/copies/plan")
@described(
    action="s3:ListBucket", returns=schema.RewritePlan, query=("copies", "coded", "encrypt"), logged_as="copies_plan"
)
async def plan_rewrite() -> Response:
    """Estimate the time and space that it would take to change the number of replicas or the erasure coding, or to
    encrypt the existing objects."""
    query, scheme = request.query, await _parse_scheme_from_query()
    plan = await operations.rewrites.plan(
        request.bucket, scheme, request.call, encrypt=parse_boolean_parameter(query, "encrypt")
    )
    bytes_per_s = services.config.limits.rewrite_bytes_per_s(plan.pool_disks)
    return json_response(200, descriptions.rewrite_plan_to_json(plan, bytes_per_s, services.config.timings.horizon_s))


@blueprint.put("/buckets/<name:bucket>/encryption/existing")
@described(action="s3:PutEncryptionConfiguration", status=202)
async def encrypt_existing() -> Response:
    """Start encrypting the bucket's unencrypted objects in the background. Returns 202."""
    await operations.rewrites.encrypt_existing(request.bucket, request.call)
    return Response(202, length=0)


@blueprint.get("/buckets/<name:bucket>/compression")
@described(action="s3:ListBucket", returns=schema.BucketCompression)
async def get_compression() -> Response:
    """Get a bucket's compression settings."""
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(200, descriptions.compression_settings_to_json(found.bucket))


@blueprint.put("/buckets/<name:bucket>/compression")
@described(action="s3:PutReplicationConfiguration", body=NewCompression, returns=schema.BucketCompression)
async def put_compression() -> Response:
    """Replace a bucket's compression settings. `encrypted` also needs `s3:PutEncryptionConfiguration`. In a bucket
    with snapshots or a history, `existing` also needs `trilith:ManageSnapshots`."""
    what = "a bucket's compression settings, with the fields compress, encrypted and existing"
    body = await request.read_json(NewCompression, 'like {"compress": true}', what)
    if body.encrypted and not body.compress:
        raise Refused("InvalidArgument", "the field encrypted can be true only if compress is true")
    compression = Compression(body.compress, body.encrypted, body.existing)
    await operations.rewrites.set_compression(request.bucket, compression, request.call)
    return json_response(200, body)


@blueprint.get("/buckets/<name:bucket>/versioning")
@described(action="s3:GetBucketVersioning", returns=schema.BucketVersioning)
async def get_versioning() -> Response:
    """Get the versioning state of a bucket."""
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(200, schema.BucketVersioning(found.bucket.versioning))


@blueprint.put("/buckets/<name:bucket>/versioning")
@described(action="s3:PutBucketVersioning", body=NewVersioning, returns=schema.BucketVersioning)
async def put_versioning() -> Response:
    """Enable or suspend versioning."""
    body = await request.read_json(
        NewVersioning,
        'like {"versioning": "enabled"} or {"versioning": "suspended"}',
        "the versioning state, which must be enabled or suspended",
    )
    await operations.buckets.set_versioning(request.bucket, body.versioning, request.call)
    return json_response(200, schema.BucketVersioning(body.versioning))


@blueprint.get("/buckets/<name:bucket>/caching")
@described(action="s3:ListBucket", returns=schema.BucketCaching)
async def get_caching() -> Response:
    """Get a bucket's default Cache-Control, and whether edges may serve its objects without contacting the
    origin."""
    return await _caching_response()


async def _caching_response() -> Response:
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(200, descriptions.caching_settings_to_json(found.bucket))


@blueprint.put("/buckets/<name:bucket>/caching")
@described(action="s3:PutBucketPolicy", body=NewCaching | None, returns=schema.BucketCaching)
async def put_caching() -> Response:
    """Change a bucket's caching settings. Edges drop their cached responses for the bucket, even if no setting
    changes."""
    what = "a bucket's caching settings, with the fields cache_control and edge_responses"
    body = await request.maybe_read_json(NewCaching, what) or NewCaching()
    await operations.buckets.set_caching(
        SetCaching(request.bucket, body.cache_control, body.edge_responses), request.call
    )
    return await _caching_response()
