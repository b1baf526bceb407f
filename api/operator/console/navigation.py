"""Determines the buckets, folders, pages and buttons that the console shows to a session, by the rules that authorize
its requests. If the browser tried each of them instead, the audit log would fill with denied requests."""

import time
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec
import trio

from api.core.access.authorizer import AUTHORIZATION_SETTINGS, Authorizer
from api.core.access.bearer import Authenticator
from api.core.access.call import Call
from api.core.access.identities import bucket_rules
from api.core.access.policies.actions import READ_SNAPSHOTS
from api.core.access.policies.reach import may_allow_some_key, may_create_some_bucket, named_prefixes
from api.core.access.principal import Context, common_condition_keys
from api.protocols.rest.bodies import json_response
from api.runtime.http.messages import Request, Response, parse_query
from api.runtime.http.timestamps import iso_time
from metaraft.protocol.bucket_snapshots import ALIAS_SUFFIX
from metaraft.protocol.client import Metadata
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.queries.buckets import BucketAccessFound, BucketsFound, GetBucketAccess, ListBuckets

_SETTINGS = """
    BucketPolicy BucketVersioning BucketCORS BucketTagging BucketWebsite BucketObjectLockConfiguration
    EncryptionConfiguration InventoryConfiguration LifecycleConfiguration ReplicationConfiguration
"""
_SETTING_CHANGES = (
    *(f"s3:Put{name}" for name in _SETTINGS.split()),
    "s3:PutBucketPublicAccessBlock",
    "s3:DeleteBucket",
)
_ACTIONS_BY_PAGE = {
    "search": ("s3:ListBucket",),
    "changes": ("s3:ListBucket",),
    "deleted": ("s3:ListBucketVersions",),
    "timeline": (READ_SNAPSHOTS,),
    "settings": tuple(f"s3:Get{name}" for name in _SETTINGS.split()),
}
_OBJECT_ACTIONS = {
    "read": "s3:GetObject",
    "write": "s3:PutObject",
    "delete": "s3:DeleteObject",
    "delete_versions": "s3:DeleteObjectVersion",
}

_ANY_NAME = "\0"
"""A name that no key contains, so only a wildcard of a policy matches it."""


class Place(msgspec.Struct, frozen=True):
    """A bucket, or the keys with a `prefix` in it, that a session may use. `created` is the date of the bucket."""

    bucket: str
    prefix: str
    created: str


class Places(msgspec.Struct, frozen=True):
    """The places of a session, sorted by name, and whether the session may create a bucket."""

    places: list[Place]
    may_create: bool


class FolderOffers(msgspec.Struct, frozen=True, omit_defaults=True):
    """The `pages` and the `actions` on objects that a session may use in a folder.

    `versioning` and `keeps_past` determine what deleting or replacing an object destroys. A session that may do nothing
    in the folder does not get them.
    """

    pages: list[str]
    actions: list[str]
    versioning: str | None = None
    keeps_past: bool = False


@dataclass(frozen=True, slots=True)
class Navigation:
    """Tells the console what a session may use. Requests must carry the session's `authorization` header."""

    meta: Metadata
    authenticator: Authenticator
    authorizer: Authorizer

    async def list_places(self, request: Request) -> Response:
        """Return the session's `Places`, or only those in the `bucket` of the query string.

        Raises Unavailable if the metadata cannot be read.
        """
        (call, context), only = await self._begin(request), parse_query(request.query).get("bucket", "")
        everything = ObjectName("", "")
        sees_account = await self.authorizer.allows("s3:ListAllMyBuckets", everything, call, context)
        places, after = list[Place](), ""
        while True:
            page = await call.read(self.meta, ListBuckets(after, prefix=only, settings=AUTHORIZATION_SETTINGS))
            for row, settings in zip(page.buckets, page.settings, strict=True):
                if only in ("", row.name):
                    prefixes = await self._usable_prefixes(
                        BucketsFound((row,), False, settings=(settings,)), call, context
                    )
                    if not prefixes and sees_account and row.owner == call.principal.name:
                        prefixes = [""]  # the session may still have permissions for the bucket's settings
                    places += (Place(row.name, prefix, iso_time(row.created_ms)) for prefix in prefixes)
                    await trio.lowlevel.checkpoint()
            if not page.more or page.next_after is None:
                taken = {place.bucket for place in places}
                return json_response(
                    200, Places(places, may_create_some_bucket(call.principal.caller, context.facts(), taken))
                )
            after = page.next_after

    async def describe_folder(self, request: Request) -> Response:
        """Return the `FolderOffers` for the `bucket` and `prefix` in the query string.

        Raises Refused (NoSuchBucket) if the bucket does not exist, and Unavailable if the metadata cannot be read.
        """
        query, (call, context) = parse_query(request.query), await self._begin(request)
        bucket, prefix = query.get("bucket", ""), query.get("prefix", "")
        listing = context.with_condition_keys({"s3:prefix": prefix})
        pages = [
            page for page, needed in _ACTIONS_BY_PAGE.items() if await self._allows_any(needed, bucket, call, listing)
        ]
        if bucket.endswith(ALIAS_SUFFIX):  # a snapshot is read-only
            return json_response(200, FolderOffers(pages, ["read"]))
        found = await call.read(self.meta, GetBucketAccess(bucket))
        caller, rules = call.principal.caller, bucket_rules(found)
        actions = [
            name
            for name, action in _OBJECT_ACTIONS.items()
            if may_allow_some_key(caller, action, f"arn:aws:s3:::{bucket}/{prefix}", rules)
        ]
        if not pages and not actions:
            return json_response(200, FolderOffers([], []))
        keeps_past = bool(found.bucket.snapshot or found.bucket.history_ms)
        return json_response(200, FolderOffers(pages, actions, found.bucket.versioning, keeps_past))

    async def list_setting_changes(self, request: Request) -> Response:
        """Return the `actions` with which the session may change the `bucket` in the query string.

        Raises the same errors as `describe_folder`.
        """
        bucket, (call, context) = parse_query(request.query).get("bucket", ""), await self._begin(request)
        allowed = [action for action in _SETTING_CHANGES if await self._allows_any([action], bucket, call, context)]
        return json_response(200, {"actions": allowed})

    async def _begin(self, request: Request) -> tuple[Call, Context]:
        principal, *_ = await self.authenticator.authenticate_request(request)
        facts = common_condition_keys(request, time.time())
        return Call(principal, request.deadline, request.request_id), Context(request.client, lambda: facts)

    async def _allows_any(self, actions: Sequence[str], bucket: str, call: Call, context: Context) -> bool:
        for action in actions:
            if await self.authorizer.allows(action, ObjectName(bucket, ""), call, context):
                return True
        return False

    async def _usable_prefixes(self, bucket: BucketsFound, call: Call, context: Context) -> list[str]:
        """Return the prefixes of one bucket that the caller may list or upload to. A prefix is left out if the caller
        can browse to it from another one."""

        async def allows(action: str, key: str = "", prefix: str = "") -> bool:
            listing = context.with_condition_keys({"s3:prefix": prefix, "s3:delimiter": "/", "s3:max-keys": "1000"})
            return (await self.authorizer.check_access_to_listed_buckets(bucket, [(action, key)], call, listing))[0][0]

        row, usable, covered = bucket.buckets[0], list[str](), tuple[str, ...]()
        rules = bucket_rules(BucketAccessFound(row, bucket.settings[0], 0))
        for prefix in named_prefixes(call.principal.caller, row.name, rules):
            if prefix.startswith(covered):
                continue
            if await allows("s3:ListBucket", prefix=prefix):
                usable.append(prefix)
                if await allows("s3:ListBucket", prefix=prefix + _ANY_NAME):
                    covered += (prefix,)
            elif await allows("s3:PutObject", prefix + _ANY_NAME) or await allows("s3:GetObject", prefix + _ANY_NAME):
                usable.append(prefix)
        return usable
