"""REST handlers for buckets and their settings."""

from typing import Any, Literal

import msgspec

from api.core.data.coding.bucket_schemes import SCHEME_CHOSEN_SETTING
from api.core.operations.names import decode_key
from api.core.operations.operations import Operations
from api.core.operations.permissions.access_modes import AccessMode, AccessReport, Openness
from api.core.operations.permissions.bucket_access import CONFIRM_REMOVAL_HEADER, POLICY_BODY_BYTES_MAX, BucketAccess
from api.protocols.rest import descriptions, schema
from api.protocols.rest.bodies import json_response, read_small_body
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.headers import parse_boolean_parameter, parse_page_limit
from api.protocols.rest.listings import parse_start_marker
from api.protocols.rest.request import RestRequest
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import Refused
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.commands.edges import SetCaching
from metaraft.protocol.compression import Compression
from metaraft.protocol.model import Scheme


class NewScheme(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that sets a bucket's redundancy: either a number of replicas in `copies`, or an erasure coding
    in `coded`, such as `4+2` or `auto`."""

    copies: int | None = None
    coded: str | None = None


class NewVersioning(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that sets versioning. Once enabled, versioning can be suspended but never turned off."""

    versioning: Literal["enabled", "suspended"]


class NewAccess(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that sets the access mode."""

    access: AccessMode


class NewPublicFolder(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that makes a folder public. With `listing`, everybody may also list the folder."""

    listing: bool = False


class NewCaching(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that changes a bucket's caching settings. Omitted fields stay unchanged."""

    cache_control: str | None = None
    edge_responses: bool | None = None


class NewCompression(schema.BucketCompression, forbid_unknown_fields=True):
    """The request body that replaces a bucket's compression settings. With `encrypted`, the stored size of an encrypted
    object reveals how well its content compresses."""


class BucketHandlers:
    """REST handlers for buckets and their settings."""

    def __init__(self, operations: Operations, access: BucketAccess, cursors: Cursors, config: Config) -> None:
        self._buckets = operations.buckets
        self._rewrites = operations.rewrites
        self._access = access
        self._cursors = cursors
        self._limits = config.limits
        self._is_server = config.is_server
        self._horizon_s = config.timings.horizon_s

    @described("create_bucket", body=NewScheme | None, returns=schema.BucketEntry, status=201)
    async def put(self, request: RestRequest) -> Response:
        """Create a bucket. Returns 201."""
        scheme = await self._read_scheme_from_body(
            request, "a new bucket, which accepts only the field copies or coded"
        )
        settings = self._access.initial_settings()
        if scheme is not None and self._is_server and await self._buckets.feature_level(request.call):
            # Record that the client chose the redundancy. Skipped at feature level 0, where metadata members of an old
            # release may refuse bucket settings.
            settings |= {SCHEME_CHOSEN_SETTING: b"1"}
        bucket = await self._buckets.create(request.bucket, request.call, scheme, settings=settings)
        return json_response(201, descriptions.bucket_entry(bucket))

    async def _read_scheme_from_body(self, request: RestRequest, what: str) -> Scheme | None:
        """Return the redundancy scheme in the request body, or None. Raises Refused (InvalidArgument) if the cluster's
        disks cannot support it."""
        body = await request.maybe_json(NewScheme, what) or NewScheme()
        return await self._buckets.choose_redundancy_scheme(body.copies, body.coded, request.call)

    async def _parse_scheme_from_query(self, request: RestRequest) -> Scheme | None:
        copies, coded = request.query.get("copies"), request.query.get("coded")
        if copies is not None and not (copies.isascii() and copies.isdigit() and len(copies) <= 9):
            raise Refused("InvalidArgument", f"copies is {copies[:40]!r}; it must be a number")
        return await self._buckets.choose_redundancy_scheme(
            None if copies is None else int(copies), coded, request.call
        )

    @described()
    async def plan_bucket(self, request: RestRequest) -> Response:
        """Check whether the caller could create a bucket with this name and this number of copies or erasure coding.
        Returns 204 if so."""
        await self._buckets.check_can_create(request.bucket, await self._parse_scheme_from_query(request), request.call)
        return Response(204)

    @described("get_bucket", returns=schema.BucketMetadata)
    async def get(self, request: RestRequest) -> Response:
        """Get a bucket's settings and usage. HEAD is supported too."""
        found = await self._buckets.find(request.bucket, request.call)
        return json_response(
            200, descriptions.bucket_metadata(found, await self._buckets.count_writable_disks(request.call))
        )

    @described("delete_bucket")
    async def delete(self, request: RestRequest) -> Response:
        """Delete an empty bucket. Returns 204."""
        await self._buckets.delete(request.bucket, request.call)
        return Response(204)

    @described(returns=schema.BucketPage)
    async def list_buckets(self, request: RestRequest) -> Response:
        """List one page of buckets. Root sees all buckets, and a user sees their own."""
        query, call = request.query, request.call
        limit = parse_page_limit(query, LIST_LIMIT_MAX)
        owner = call.principal.name if call.principal.kind == "user" else None
        scope = ("buckets", owner or "")
        found = await self._buckets.list(parse_start_marker(self._cursors, query, scope), limit, call, owner=owner)
        # After a full page, `next_after` may be the name of another owner's bucket, which must not be revealed.
        full = len(found.buckets) == limit
        last = found.buckets[-1].name if found.more and full else found.next_after
        cursor = None if last is None else self._cursors.seal(scope, last)
        return json_response(
            200, schema.BucketPage([descriptions.bucket_entry(bucket) for bucket in found.buckets], cursor)
        )

    @described(returns=schema.BucketCopies)
    async def get_copies(self, request: RestRequest) -> Response:
        """Get a bucket's number of replicas or its erasure coding, and whether a change is in progress."""
        found = await self._buckets.find(request.bucket, request.call)
        return json_response(
            200, descriptions.bucket_copies(found, await self._buckets.count_writable_disks(request.call))
        )

    @described(body=NewScheme, returns=schema.BucketCopies)
    async def put_copies(self, request: RestRequest) -> Response:
        """Change a bucket's number of replicas or its erasure coding. A bucket with snapshots or a history also needs
        `trilith:ManageSnapshots`."""
        scheme = await self._read_scheme_from_body(request, "a number of copies or an erasure coding")
        if scheme is None:
            raise Refused("MalformedJSON", 'the body is empty; it must be like {"copies": 2} or {"coded": "4+2"}')
        await self._rewrites.set_scheme(request.bucket, scheme, request.call)
        if self._is_server:
            await self._buckets.set_setting(request.bucket, SCHEME_CHOSEN_SETTING, b"1", request.call)
        return await self.get_copies(request)

    @described("plan_rewrite", returns=schema.RewritePlan)
    async def plan(self, request: RestRequest) -> Response:
        """Estimate the time and space that it would take to change the number of replicas or the erasure coding, or to
        encrypt the existing objects."""
        query, scheme = request.query, await self._parse_scheme_from_query(request)
        plan = await self._rewrites.plan(
            request.bucket, scheme, request.call, encrypt=parse_boolean_parameter(query, "encrypt")
        )
        bytes_per_s = self._limits.rewrite_bytes_per_s(plan.pool_disks)
        return json_response(200, descriptions.rewrite_plan_to_json(plan, bytes_per_s, self._horizon_s))

    @described(status=202)
    async def encrypt_existing(self, request: RestRequest) -> Response:
        """Start encrypting the bucket's unencrypted objects in the background. Returns 202."""
        await self._rewrites.encrypt_existing(request.bucket, request.call)
        return Response(202, length=0)

    @described(returns=schema.BucketCompression)
    async def get_compression(self, request: RestRequest) -> Response:
        """Get a bucket's compression settings."""
        found = await self._buckets.find(request.bucket, request.call)
        return json_response(200, descriptions.compression_settings_to_json(found.bucket))

    @described(body=NewCompression, returns=schema.BucketCompression)
    async def put_compression(self, request: RestRequest) -> Response:
        """Replace a bucket's compression settings. `encrypted` also needs `s3:PutEncryptionConfiguration`. In a bucket
        with snapshots or a history, `existing` also needs `trilith:ManageSnapshots`."""
        what = "a bucket's compression settings, with the fields compress, encrypted and existing"
        body = await request.json(NewCompression, 'like {"compress": true}', what)
        if body.encrypted and not body.compress:
            raise Refused("InvalidArgument", "the field encrypted can be true only if compress is true")
        compression = Compression(body.compress, body.encrypted, body.existing)
        await self._rewrites.set_compression(request.bucket, compression, request.call)
        return json_response(200, body)

    @described(returns=schema.BucketVersioning)
    async def get_versioning(self, request: RestRequest) -> Response:
        """Get the versioning state of a bucket."""
        found = await self._buckets.find(request.bucket, request.call)
        return json_response(200, schema.BucketVersioning(found.bucket.versioning))

    @described(body=NewVersioning, returns=schema.BucketVersioning)
    async def put_versioning(self, request: RestRequest) -> Response:
        """Enable or suspend versioning."""
        body = await request.json(
            NewVersioning,
            'like {"versioning": "enabled"} or {"versioning": "suspended"}',
            "the versioning state, which must be enabled or suspended",
        )
        await self._buckets.set_versioning(request.bucket, body.versioning, request.call)
        return json_response(200, schema.BucketVersioning(body.versioning))

    @described(returns=schema.BucketCaching)
    async def get_caching(self, request: RestRequest) -> Response:
        """Get a bucket's default Cache-Control, and whether edges may serve its objects without contacting the
        origin."""
        found = await self._buckets.find(request.bucket, request.call)
        return json_response(200, descriptions.caching_settings_to_json(found.bucket))

    @described(body=NewCaching | None, returns=schema.BucketCaching)
    async def put_caching(self, request: RestRequest) -> Response:
        """Change a bucket's caching settings. Edges drop their cached responses for the bucket, even if no setting
        changes."""
        what = "a bucket's caching settings, with the fields cache_control and edge_responses"
        body = await request.maybe_json(NewCaching, what) or NewCaching()
        await self._buckets.set_caching(
            SetCaching(request.bucket, body.cache_control, body.edge_responses), request.call
        )
        return await self.get_caching(request)

    # ---- access

    @described(returns=dict[str, Any])
    async def get_policy(self, request: RestRequest) -> Response:
        """Get the bucket policy as it was set."""
        policy = await self._access.policy(request.bucket, request.call)
        return Response(200, (("content-type", "application/json"),), policy, length=len(policy))

    @described(body=dict[str, Any], headers=(CONFIRM_REMOVAL_HEADER,))
    async def put_policy(self, request: RestRequest) -> Response:
        """Replace the bucket policy. Returns 204."""
        document = await read_small_body(request.http, POLICY_BODY_BYTES_MAX, limit="policy_body_bytes_max")
        confirmed = request.headers.get(CONFIRM_REMOVAL_HEADER, "").lower() == "true"
        await self._access.set_policy(request.bucket, document, request.call, request.context, confirmed=confirmed)
        return Response(204)

    @described()
    async def delete_policy(self, request: RestRequest) -> Response:
        """Delete the bucket policy. Returns 204, even if there is none."""
        await self._access.delete_policy(request.bucket, request.call)
        return Response(204)

    @described(returns=AccessReport)
    async def get_access(self, request: RestRequest) -> Response:
        """Get the bucket's access mode: private, public-read or authenticated-read."""
        return json_response(200, await self._access.get_access_mode(request.bucket, request.call))

    @described(body=NewAccess, returns=AccessReport)
    async def put_access(self, request: RestRequest) -> Response:
        """Change the bucket's access mode."""
        what = "an access mode, which is private, public-read or authenticated-read"
        body = await request.json(NewAccess, 'like {"access": "public-read"}', what)
        return json_response(200, await self._access.set_access_mode(request.bucket, body.access, request.call))

    @described("make_public", body=NewPublicFolder | None, returns=AccessReport)
    async def put_public(self, request: RestRequest) -> Response:
        """Let everybody read the objects in a folder."""
        body = await request.maybe_json(NewPublicFolder, "a public folder, whose only field is listing")
        return await self._set_folder_access(request, "listed" if body and body.listing else "readable")

    @described("make_private", returns=AccessReport)
    async def delete_public(self, request: RestRequest) -> Response:
        """Make a public folder private again. The response shows any other rules that still make the folder public."""
        return await self._set_folder_access(request, None)

    async def _set_folder_access(self, request: RestRequest, openness: Openness | None) -> Response:
        folder = request.query.get("folder")
        if folder is None or folder[-1:] not in ("", "/"):
            raise Refused("InvalidArgument", "the parameter folder must end with a slash, or be empty for all objects")
        folder = folder and decode_key(folder.encode())
        return json_response(200, await self._access.set_folder_access(request.bucket, folder, openness, request.call))
