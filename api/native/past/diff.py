"""The handler for what differs between two points of a bucket."""

from api.access.authorizer import Authorizer
from api.access.policies.actions import READ_SNAPSHOTS
from api.http.messages import Response
from api.native import descriptions
from api.native.bodies import json_response
from api.native.cursors import Cursors
from api.native.headers import page_limit
from api.native.listings import check_key_part, marker
from api.native.past import schema
from api.native.past.snapshots import point_in
from api.native.request import NativeRequest
from api.openapi.operations import described
from api.operations.operations import Operations
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.queries.diff import DiffBucket, Difference


class DiffHandler:
    """Lists differences. That needs the right to list the prefix, and the right to read the past."""

    def __init__(self, operations: Operations, authorizer: Authorizer, cursors: Cursors) -> None:
        self._snapshots = operations.snapshots
        self._listing = operations.listing
        self._authorizer = authorizer
        self._cursors = cursors

    @described("list_differences", returns=schema.DifferencePage)
    async def get(self, request: NativeRequest) -> Response:
        """The keys whose objects differ in content, metadata, tags, ACL or encryption key.

        Also needs `trilith:ReadSnapshots`."""
        bucket, query, call = request.bucket, request.query, request.call
        await self._authorizer.require(READ_SNAPSHOTS, bucket, "", call, request.context)
        check_key_part("prefix", prefix := query.get("prefix", ""))
        old = await self._snapshots.point(bucket, point_in(request, "from"), call)
        new = await self._snapshots.point(bucket, query["to"], call) if query.get("to") else None
        scope = ("diff", bucket, prefix, repr(old), repr(new))
        after, limit = marker(self._cursors, query, scope), page_limit(query, LIST_LIMIT_MAX)
        found = await self._listing.differences(DiffBucket(bucket, old, new, prefix, after, limit), call)
        cursor = None if found.next_after is None else self._cursors.seal(scope, found.next_after)
        return json_response(200, schema.DifferencePage(list(map(_entry, found.differences)), cursor))


def _entry(difference: Difference) -> schema.Difference:
    old, new = (None if one is None else descriptions.entry(one) for one in (difference.old, difference.new))
    return schema.Difference(difference.key, difference.kind, old, new)
