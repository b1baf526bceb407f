"""Handlers that list, create and delete buckets, and that serve a bucket's region and versioning state.

As in S3, an owner who creates an existing bucket again gets a success in `us-east-1`, and a conflict in other regions.
In MinIO mode it is always a conflict, unless the request forces the creation. Source: S3 API reference, the page of
each operation.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from operator import and_

from api.core.access.authorizer import AUTHORIZATION_SETTINGS
from api.core.operations.buckets import Buckets
from api.core.operations.settings.tags import TAGS
from api.protocols.s3.formats.continuation_tokens import decode_token, encode_token
from api.protocols.s3.formats.headers import HAS_HISTORY_HEADER
from api.protocols.s3.formats.listing_parameters import parse_integer, parse_key_fragment
from api.protocols.s3.formats.locks import parse_boolean_header
from api.protocols.s3.formats.originals import KEEPS_ORIGINALS
from api.protocols.s3.formats.owners import owner_element
from api.protocols.s3.formats.regions import US_EAST_1, Regions
from api.protocols.s3.formats.replication import ACCEPTS_REPLICAS
from api.protocols.s3.formats.tagging import parse_tags
from api.protocols.s3.permissions.new_buckets import NewBucketAuthorizer
from api.protocols.s3.permissions.originals import ImportHeaderAuthorizer
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import parse_document, read_body, read_document
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.protocols.s3.protocol.unsupported_headers import FORCE_CREATE, not_implemented_error
from api.runtime.http.messages import Response
from api.runtime.http.tags import BUCKET_TAGS_MAX
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Refused, Unavailable
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.buckets import BucketsFound

BUCKETS_LISTED_MAX = 10_000
"""The maximum number of buckets in one response (S3: ListBuckets, max-buckets)."""

_LIST_BUCKETS_ACTION = "s3:ListAllMyBuckets"
_BUCKET_ACCESS_ACTIONS = (("s3:ListBucket", ""), ("s3:GetBucketLocation", ""))
_CREATE_BUCKET_ROOT = "CreateBucketConfiguration"


@dataclass(frozen=True, slots=True)
class BucketHandlers:
    """Handlers for buckets."""

    buckets: Buckets
    new_buckets: NewBucketAuthorizer
    regions: Regions
    originals: ImportHeaderAuthorizer

    def handlers_by_operation(self) -> dict[str, Handler]:
        return {
            "ListBuckets": self.list,
            "CreateBucket": self.create,
            "HeadBucket": self.head,
            "DeleteBucket": self.delete,
            "GetBucketLocation": self.get_location,
            "GetBucketVersioning": self.get_versioning,
            "PutBucketVersioning": self.set_versioning,
        }

    async def list(self, request: S3Request) -> Response:
        """Handle ListBuckets: return the caller's buckets, or all buckets for root.

        With `like_minio`, a caller who lacks the permission to list buckets gets the buckets that they may access.
        """
        query, call = request.query, request.call
        prefix = parse_key_fragment(query, "prefix")
        limit = parse_integer(query, "max-buckets", BUCKETS_LISTED_MAX, 1, BUCKETS_LISTED_MAX)
        token = query.get("continuation-token", "")
        region = query.get("bucket-region")
        authorizer = self.new_buckets.acls.access.authorizer
        sees_all = not request.like_minio or await authorizer.allows(
            _LIST_BUCKETS_ACTION, ObjectName("", ""), call, request.context
        )

        async def shows(page: BucketsFound) -> Iterable[bool]:
            in_region = [region in (None, self.regions.region_of(bucket)) for bucket in page.buckets]
            if sees_all:
                return in_region
            return map(
                and_,
                in_region,
                map(
                    any,
                    await authorizer.check_access_to_listed_buckets(
                        page, _BUCKET_ACCESS_ACTIONS, call, request.context
                    ),
                ),
                strict=False,
            )

        found, after = await self.buckets.list_visible(
            decode_token(token) if token else "",
            limit,
            call,
            prefix=prefix,
            owner=None if call.principal.kind == "root" else call.principal.name,
            shows=None if sees_all and region is None else shows,
            settings=() if sees_all else AUTHORIZATION_SETTINGS,
        )
        if not (sees_all or found or token):
            await authorizer.require(_LIST_BUCKETS_ACTION, "", "", call, request.context)
        elements = [
            f"<Bucket><Name>{bucket.name}</Name><CreationDate>{iso_time_in_seconds(bucket.created_ms)}</CreationDate>"
            f"<BucketRegion>{self.regions.region_of(bucket)}</BucketRegion></Bucket>"
            for bucket in found
        ]
        inner = [
            owner_element(call.principal.name, call.principal),
            xml.group("Buckets", *elements),
            xml.optional_element("ContinuationToken", None if after is None else encode_token(after)),
            xml.optional_element("Prefix", query.get("prefix")),
        ]
        return xml_response(xml.document("ListAllMyBucketsResult", inner))

    async def create(self, request: S3Request) -> Response:
        """Handle CreateBucket. The handler authorizes the request itself, because policies may depend on the region and
        the tags in the body.

        Raises Refused (AccessDenied, BucketAlreadyExists, BucketAlreadyOwnedByYou, ...).
        """
        body = await read_body(request)
        constraint, tags = (
            _parse_create_bucket_body(parse_document(request, body, _CREATE_BUCKET_ROOT)) if body else ("", {})
        )
        access = await self.new_buckets.authorize(request, constraint, tags)
        region = self.regions.parse_location_constraint(constraint)
        try:
            await self.buckets.create(
                request.bucket, request.call, region=region, settings=access.settings, lock=access.lock
            )
        except Refused as error:
            if error.code != "BucketAlreadyExists":
                raise
            await self._check_create_of_existing_bucket(request, region, configured=bool(tags or access.lock))
        if tags:
            await TAGS.put(self.buckets, request.bucket, tags, request.call)
        await self.new_buckets.apply_access_settings(request, access)
        return empty_response(("location", f"/{request.bucket}"))

    async def _check_create_of_existing_bucket(self, request: S3Request, region: str, *, configured: bool) -> None:
        """Check that CreateBucket may succeed although the bucket already exists. Raises Refused otherwise.

        `configured` means that the request has tags or enables object lock, which is allowed only for a new bucket.
        """
        name, call = request.bucket, request.call
        try:
            existing = (await self.buckets.find(name, call)).bucket
        except Refused as error:
            raise Unavailable("BucketReplaced", f"The bucket {name!r} has just been deleted; try again") from error
        detail = {"bucket": name}
        if existing.owner != call.principal.name:
            message = "The requested bucket name is not available: it belongs to another user. Select another name."
            raise Refused("BucketAlreadyExists", message, detail=detail)
        if parse_boolean_header(request.headers, FORCE_CREATE):
            is_allowed = region in ("", self.regions.region_of(existing))
        else:
            is_allowed = not (region or request.like_minio) and self.regions.region_of(existing) == US_EAST_1
        if configured or not is_allowed:
            message = "Your previous request to create the named bucket succeeded and you already own it."
            raise Refused("BucketAlreadyOwnedByYou", message, detail=detail)

    async def head(self, request: S3Request) -> Response:
        """Handle HeadBucket: confirm that the bucket exists, and return its region in a header."""
        bucket = await self._find_bucket(request)
        headers = [
            ("content-type", "application/xml"),
            ("x-amz-access-point-alias", "false"),
            (ACCEPTS_REPLICAS, "true"),
        ]
        # A read-only snapshot alias has no snapshots of its own.
        if (bucket.snapshot or bucket.history_ms) and request.bucket == bucket.name:
            headers.append((HAS_HISTORY_HEADER, "true"))
        if KEEPS_ORIGINALS in request.headers:
            headers.append((KEEPS_ORIGINALS, await self.originals.version_import_support(request)))
        return empty_response(self.regions.region_header(bucket), *headers)

    async def delete(self, request: S3Request) -> Response:
        """Handle DeleteBucket: delete a bucket that has no objects, and abort its multipart uploads."""
        await self.buckets.delete(request.bucket, request.call, with_uploads=True)
        return no_content_response()

    async def get_location(self, request: S3Request) -> Response:
        """Handle GetBucketLocation: return the bucket's region, which is empty for `us-east-1`."""
        constraint = self.regions.location_constraint(await self._find_bucket(request))
        return xml_response(xml.document("LocationConstraint", [xml.escape(constraint)]))

    async def _find_bucket(self, request: S3Request) -> Bucket:
        return await self.buckets.find_row(request.bucket, request.call)

    # ---- versioning

    async def get_versioning(self, request: S3Request) -> Response:
        """Handle GetBucketVersioning. The status is Enabled or Suspended, or is omitted if versioning was never
        enabled."""
        state = (await self._find_bucket(request)).versioning
        status = None if state == "off" else state.capitalize()
        return xml_response(xml.document("VersioningConfiguration", [xml.optional_element("Status", status)]))

    async def set_versioning(self, request: S3Request) -> Response:
        """Enable or suspend versioning.

        Raises Refused (IllegalVersioningConfigurationException, MalformedXML; InvalidRequest for MFA delete).
        """
        document = await read_document(request, "VersioningConfiguration")
        if document.find("ExcludedPrefixes") is not None or document.value("ExcludeFolders") not in (None, "false"):
            raise not_implemented_error("excluding prefixes or folders from versioning (a MinIO extension)")
        xml.check_child_names(document, "ExcludeFolders", "Status", "MfaDelete")
        mfa, status = xml.optional_child(document, "MfaDelete"), xml.optional_child(document, "Status")
        if mfa is not None and mfa.text != "Disabled":
            if mfa.text != "Enabled":
                raise xml.malformed_error(f"MfaDelete must be Enabled or Disabled, not {mfa.text[:40]!r}")
            raise Refused("InvalidRequest", "MFA delete is not supported; MfaDelete can only be Disabled")
        if status is None:
            message = "The Versioning element must be specified: set Status to Enabled or Suspended"
            raise Refused("IllegalVersioningConfigurationException", message)
        if status.text not in ("Enabled", "Suspended"):
            raise xml.malformed_error(f"Status must be Enabled or Suspended, not {status.text[:40]!r}")
        await self.buckets.set_versioning(
            request.bucket, "enabled" if status.text == "Enabled" else "suspended", request.call
        )
        return empty_response()


def _parse_create_bucket_body(configuration: xml.Node) -> tuple[str, dict[str, str]]:
    """Parse a CreateBucketConfiguration, and return its LocationConstraint ('' if absent) and its tags."""
    xml.check_child_names(configuration, "LocationConstraint", "Location", "Bucket", "Tags")
    if xml.optional_child(configuration, "Location") or xml.optional_child(configuration, "Bucket"):
        raise not_implemented_error("a directory bucket")
    tags = xml.optional_child(configuration, "Tags")
    constraint = xml.optional_child(configuration, "LocationConstraint")
    region = "" if constraint is None else constraint.text
    return region, {} if tags is None else parse_tags(tags, tags_max=BUCKET_TAGS_MAX)
