"""REST routes that search for objects by name, size, date, type, tags or metadata, and for deleted objects."""

import re
from collections.abc import Mapping

import msgspec
from quart import Blueprint

from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response
from api.protocols.rest.headers import parse_boolean_parameter, parse_page_limit
from api.protocols.rest.listings import parse_start_marker, validate_key_fragment
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response, parse_query
from api.runtime.http.timestamps import parse_iso_ms
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.queries.objects import FindObjects
from metaraft.protocol.search import Filter, NameMatcher
from trilith._protocol import schema
lazy from api.core.operations.deleted_objects import list_deleted
lazy from api.core.operations.search import search

_CONDITIONS = (
    "contains",
    "tags",
    "meta",
    "type",
    "match",
    "path",
    "larger",
    "smaller",
    "created_before",
    "created_after",
)

blueprint = Blueprint("search", __name__)


@blueprint.get("/buckets/<name:bucket>/search")
@described(action="s3:ListBucket", returns=schema.SearchPage, query=(*_CONDITIONS, "prefix", "limit", "cursor"))
async def find_objects() -> Response:
    """Find the current objects that match all conditions. A page may be empty although more pages follow.

    `contains` is a part of a name, in any letter case and with or without accents. As the only condition, it also finds
    folders. `tags` also needs `s3:GetObjectTagging` on each object, and `meta` needs `s3:GetObject`.
    """
    given = request.query
    validate_key_fragment("prefix", prefix := given.get("prefix", ""))
    scope = ("search", request.bucket, prefix)
    after, limit = parse_start_marker(services.cursors, given, scope), parse_page_limit(given, LIST_LIMIT_MAX)
    query = FindObjects(request.bucket, _parse_filter(given), prefix, after, limit)
    found = await search(operations.meta, services.authorizer, query, request.call, request.context)
    cursor = None if found.next_after is None else services.cursors.seal(scope, found.next_after)
    objects = [*map(descriptions.object_entry, found.objects)]
    return json_response(200, schema.SearchPage(objects, found.denied, cursor, tuple(found.folders) or msgspec.UNSET))


@blueprint.get("/buckets/<name:bucket>/deleted")
@described(
    action="s3:ListBucketVersions", returns=schema.DeletedPage, query=("prefix", "folders", "contains", "cursor")
)
async def list_deleted_objects() -> Response:
    """List the deleted objects that have an earlier version. A page may be empty although more pages follow.

    With `folders=true`, the objects in subfolders of the prefix are only reported as their folder. `contains` works as
    in a search.
    """
    given = request.query
    for name in ("prefix", "contains"):
        validate_key_fragment(name, given.get(name, ""))
    prefix, with_folders = given.get("prefix", ""), parse_boolean_parameter(given, "folders")
    scope, names = ("deleted", request.bucket, prefix), NameMatcher(given.get("contains", ""))
    after = parse_start_marker(services.cursors, given, scope)
    found = await list_deleted(
        operations.listing, request.bucket, prefix, after, request.call, with_folders=with_folders
    )
    objects = [
        schema.DeletedEntry(descriptions.version_entry(version), [*map(descriptions.version_entry, markers)])
        for version, markers in found.objects
        if names.accepts(version.key)
    ]
    cursor = None if found.next_after is None else services.cursors.seal(scope, found.next_after)
    return json_response(200, schema.DeletedPage(objects, found.folders, cursor))


def _parse_filter(given: Mapping[str, str]) -> Filter:
    wanted = Filter(
        contains=given.get("contains"),
        match=given.get("match"),
        path=given.get("path"),
        larger=_parse_size_parameter(given, "larger"),
        smaller=_parse_size_parameter(given, "smaller"),
        before_ms=_parse_time_parameter(given, "created_before"),
        after_ms=_parse_time_parameter(given, "created_after"),
        content_type=given.get("type"),
        tags=parse_query(given.get("tags", "").encode()),
        metadata=_parse_metadata_filter(given.get("meta", "")),
    )
    if (reason := wanted.invalid()) is not None:
        raise Refused("InvalidArgument", reason)
    return wanted


def _parse_metadata_filter(text: str) -> dict[str, str]:
    """Parse the `meta` search parameter into user metadata by lower-case name. The `x-amz-meta-` prefix of a name is
    optional."""
    given = parse_query(text.encode())
    stored = {name.lower().removeprefix("x-amz-meta-"): value for name, value in given.items()}
    if len(stored) < len(given):
        raise Refused(
            "InvalidArgument", "the parameter meta has a name more than once; metadata names are case-insensitive"
        )
    return stored


def _parse_size_parameter(given: Mapping[str, str], name: str) -> int | None:
    if name not in given:
        return None
    if not re.fullmatch("[0-9]{1,19}", given[name]):
        raise Refused("InvalidArgument", f"{name} is {given[name][:40]!r}; it must be a number of bytes")
    return int(given[name])


def _parse_time_parameter(given: Mapping[str, str], name: str) -> int | None:
    if name not in given:
        return None
    if (time_ms := parse_iso_ms(given[name])) is None:
        raise Refused("InvalidArgument", f"{name} is {given[name][:40]!r}; it must be a time in ISO 8601")
    return time_ms
