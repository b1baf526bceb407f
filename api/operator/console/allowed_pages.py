"""Determines which console pages of a bucket a session may use. If the browser tried each page instead, the audit log
would fill with denied requests."""

import time
from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.bearer import Authenticator
from api.core.access.call import Call
from api.core.access.policies.actions import READ_SNAPSHOTS
from api.core.access.principal import Context, common_condition_keys
from api.protocols.rest.bodies import json_response
from api.runtime.http.messages import Request, Response, parse_query
from metaraft.protocol.envelope import ObjectName

_SETTINGS = """
    BucketPolicy BucketVersioning BucketCORS BucketTagging BucketWebsite BucketObjectLockConfiguration
    EncryptionConfiguration InventoryConfiguration LifecycleConfiguration ReplicationConfiguration
"""
_ACTIONS_BY_PAGE = {
    "search": ("s3:ListBucket",),
    "changes": ("s3:ListBucket",),
    "deleted": ("s3:ListBucketVersions",),
    "timeline": (READ_SNAPSHOTS,),
    "settings": tuple(f"s3:Get{name}" for name in _SETTINGS.split()),
}


@dataclass(frozen=True, slots=True)
class ConsolePagePermissions:
    """Checks which console pages of a bucket a session may use. Requests must carry the session's `authorization`
    header."""

    authenticator: Authenticator
    authorizer: Authorizer

    async def get(self, request: Request) -> Response:
        """Return the pages that the session may use for the `bucket` and `prefix` in the query string.

        Raises Refused (NoSuchBucket) if the bucket does not exist, and Unavailable if the metadata cannot be read.
        """
        query, pages = parse_query(request.query), []
        call = Call((await self.authenticator.authenticate_request(request))[0], request.deadline, request.request_id)
        facts = common_condition_keys(request, time.time()) | {"s3:prefix": query.get("prefix", "")}
        bucket, context = ObjectName(query.get("bucket", ""), ""), Context(request.client, lambda: facts)
        for page, actions in _ACTIONS_BY_PAGE.items():
            for action in actions:
                if await self.authorizer.allows(action, bucket, call, context):
                    pages.append(page)
                    break
        return json_response(200, {"pages": pages})
