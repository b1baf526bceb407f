"""REST routes that list objects, versions and multipart uploads. Listings are paginated, with keys in byte order."""

from collections.abc import Mapping
from dataclasses import dataclass

from quart import Blueprint

from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.headers import parse_page_limit
from api.protocols.rest.request import IN_DEFAULT_BUCKET, operations, request, services
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX
from metaraft.protocol.model import VersionSelector
from trilith._protocol import schema
from trilith._protocol.content_check import CHECK_CONTENT, requests_content_check

_PAGE_PARAMETERS = ("limit", "prefix", "delimiter", "cursor")

_KEY_END = "\0"
"""The separator between the object key and the revision or upload id in a pagination marker. Neither part can contain
it."""

blueprint = Blueprint("listings", __name__)


@dataclass(frozen=True, slots=True)
class _PageRequest:
    """The parameters of a requested listing page. `scope` identifies the listing in its cursors, and `marker` is the
    position after which the page begins."""

    prefix: str
    delimiter: str
    limit: int
    scope: tuple[str, ...]
    marker: str


@blueprint.get("/buckets/<name:bucket>/objects")
@blueprint.get("/objects", defaults=IN_DEFAULT_BUCKET)
@described(
    action="s3:ListBucket",
    returns=schema.ObjectPage,
    headers=(*CHECK_CONTENT,),
    query=(*_PAGE_PARAMETERS, "after"),
    logged_as="listing",
)
async def list_objects() -> Response:
    """List the current versions of the objects in a bucket."""
    page = _parse_page_request("objects")
    found = await operations.listing.list_objects(
        request.bucket, page.prefix, page.delimiter, page.marker, page.limit, request.call
    )
    unreadable: set[int] = set()
    if requests_content_check(request.message.headers):
        found, unreadable = await operations.listing.find_unreadable_objects(request.bucket, found, request.call)
    cursor = None if found.next_after is None else services.cursors.seal(page.scope, found.next_after)
    entries = [descriptions.object_entry(one, is_unreadable=one.revision in unreadable) for one in found.objects]
    return json_response(200, schema.ObjectPage(entries, found.prefixes, cursor))


@blueprint.get("/buckets/<name:bucket>/versions")
@described(action="s3:ListBucketVersions", returns=schema.VersionPage, query=_PAGE_PARAMETERS)
async def list_versions() -> Response:
    """List the versions and delete markers in a bucket. For each key, the newest comes first."""
    page = _parse_page_request("versions")
    key, _, revision = page.marker.rpartition(_KEY_END)
    after = VersionSelector(int(revision)) if revision else None
    found = await operations.listing.list_versions(
        request.bucket, page.prefix, page.delimiter, key, after, page.limit, request.call
    )
    cursor = None
    if found.next_after is not None:
        last, at = found.next_after
        cursor = services.cursors.seal(page.scope, f"{last}{_KEY_END}{'' if at is None else at}")
    entries = list(map(descriptions.version_entry, found.versions))
    return json_response(200, schema.VersionPage(entries, found.prefixes, cursor))


@blueprint.get("/buckets/<name:bucket>/uploads")
@described(action="s3:ListBucketMultipartUploads", returns=schema.UploadPage, query=_PAGE_PARAMETERS, tag="uploads")
async def list_uploads() -> Response:
    """List the multipart uploads in progress. For each key, the oldest comes first."""
    page = _parse_page_request("uploads")
    key, _, upload = page.marker.rpartition(_KEY_END)
    found = await operations.listing.list_uploads(
        request.bucket, page.prefix, page.delimiter, key, bytes.fromhex(upload), page.limit, request.call
    )
    cursor = None
    if found.next_after is not None:
        last, at = found.next_after
        cursor = services.cursors.seal(page.scope, f"{last}{_KEY_END}{at.hex()}")
    entries = [descriptions.upload_entry(request.bucket, upload) for upload in found.uploads]
    return json_response(200, schema.UploadPage(entries, found.prefixes, cursor))


def _parse_page_request(what: str) -> _PageRequest:
    query = request.query
    for name in ("prefix", "delimiter", "after"):
        validate_key_fragment(name, query.get(name, ""))
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter", "")
    scope = (what, request.bucket, prefix, delimiter)
    limit = parse_page_limit(query, LIST_LIMIT_MAX)
    return _PageRequest(prefix, delimiter, limit, scope, parse_start_marker(services.cursors, query, scope))


def parse_start_marker(cursors: Cursors, query: Mapping[str, str], scope: tuple[str, ...]) -> str:
    """Return the position after which the page begins, from the parameter `cursor` or `after`.

    Raises Refused: InvalidArgument if both are given, InvalidCursor if the cursor is invalid.
    """
    if "cursor" not in query:
        return query.get("after", "")
    if "after" in query:
        raise Refused(
            "InvalidArgument",
            "the parameters cursor and after cannot be combined, because both specify where the page begins",
        )
    return cursors.open(scope, query["cursor"])


def validate_key_fragment(name: str, value: str) -> None:
    """Check that a parameter such as a prefix could be part of a key. Raises Refused (InvalidArgument) if it is too
    long or contains a NUL."""
    size = len(value.encode())
    if size > KEY_BYTES_MAX:
        raise Refused(
            "InvalidArgument",
            f"{name} has {size} bytes; keys have at most {KEY_BYTES_MAX}",
            limit={"key_bytes_max": KEY_BYTES_MAX},
        )
    if "\0" in value:
        raise Refused("InvalidArgument", f"{name} has a NUL character, which is not allowed in keys")
