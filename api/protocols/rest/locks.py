"""Handlers for object lock: a bucket's configuration, and the retention and legal hold of a version."""

import time

import msgspec

from api.core.access.authorizer import Authorizer
from api.core.access.locks import lock_condition_keys, may_bypass_governance
from api.core.access.principal import Context
from api.core.operations.operations import Operations
from api.protocols.rest import descriptions, schema
from api.protocols.rest.bodies import json_response, version_headers
from api.protocols.rest.headers import parse_boolean_parameter, requested_version
from api.protocols.rest.request import RestRequest
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import parse_iso_ms
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.locks import BucketLock, DefaultRetention, Lock, Retention, RetentionMode


class NewDefault(msgspec.Struct, forbid_unknown_fields=True):
    """A default retention in `days` or `years`."""

    mode: RetentionMode
    days: int = 0
    years: int = 0


class NewLock(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that enables object lock, and replaces the default retention."""

    default: NewDefault | None


class NewRetention(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body that sets the retention of a version. `until` is a time in ISO 8601."""

    mode: RetentionMode
    until: str


class LockHandlers:
    """REST handlers for object lock. The handlers for a version do the authorization, because policies may depend on
    the body."""

    def __init__(self, operations: Operations, authorizer: Authorizer) -> None:
        self._buckets = operations.buckets
        self._objects = operations.objects
        self._authorizer = authorizer

    @described("get_lock", returns=schema.ObjectLock)
    async def get(self, request: RestRequest) -> Response:
        """Get whether a bucket has object lock, and its default retention."""
        found = await self._buckets.find(request.bucket, request.call)
        return json_response(200, descriptions.object_lock_config_to_json(found.bucket.lock))

    @described("put_lock", body=NewLock, returns=schema.ObjectLock)
    async def put(self, request: RestRequest) -> Response:
        """Enable object lock, and replace the default retention."""
        new = (await request.json(NewLock, 'like {"default": {"mode": "GOVERNANCE", "days": 30}}')).default
        default = None if new is None else DefaultRetention(new.mode, new.days, new.years)
        if default is not None and (reason := default.invalid()) is not None:
            raise Refused("InvalidRetentionPeriod", reason)
        await self._buckets.set_object_lock(request.bucket, BucketLock(default), request.call)
        return json_response(200, descriptions.object_lock_config_to_json(BucketLock(default)))

    @described(body=NewRetention)
    async def put_retention(self, request: RestRequest) -> Response:
        """Set the retention of an object version. Returns 204."""
        new = await request.json(NewRetention, 'like {"mode": "GOVERNANCE", "until": "2040-01-31T00:00:00Z"}')
        until_ms = parse_iso_ms(new.until)
        if until_ms is None or until_ms <= time.time() * 1000:
            raise Refused("InvalidArgument", f"until is {new.until[:40]!r}; it must be a future time in ISO 8601")
        return await self._set_retention(request, Retention(new.mode, until_ms))

    @described()
    async def delete_retention(self, request: RestRequest) -> Response:
        """Remove the retention of an object version. Returns 204."""
        return await self._set_retention(request, None)

    async def _set_retention(self, request: RestRequest, retention: Retention | None) -> Response:
        name, context = await self._authorize_lock_change(request, "s3:PutObjectRetention", Lock(retention))
        bypass = parse_boolean_parameter(request.query, "bypass") and await may_bypass_governance(
            self._authorizer, name, request.call, context
        )
        version_id = await self._objects.set_retention(name, retention, request.call, bypass=bypass)
        return Response(204, tuple(version_headers(version_id)))

    @described()
    async def put_hold(self, request: RestRequest) -> Response:
        """Set a legal hold on an object version. Returns 204."""
        return await self._set_legal_hold(request, hold=True)

    @described()
    async def delete_hold(self, request: RestRequest) -> Response:
        """Remove the legal hold from an object version. Returns 204."""
        return await self._set_legal_hold(request, hold=False)

    async def _set_legal_hold(self, request: RestRequest, *, hold: bool) -> Response:
        name, _ = await self._authorize_lock_change(request, "s3:PutObjectLegalHold", Lock(hold=hold))
        return Response(204, tuple(version_headers(await self._objects.set_legal_hold(name, hold, request.call))))

    async def _authorize_lock_change(self, request: RestRequest, action: str, lock: Lock) -> tuple[ObjectName, Context]:
        name = ObjectName(request.bucket, request.key, requested_version(request.query))
        context = request.context.with_condition_keys(lock_condition_keys(lock, time.time()))
        await self._authorizer.require(action, name.bucket, name.key, request.call, context, name.which)
        return name, context
