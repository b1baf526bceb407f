"""REST routes for object lock: a bucket's configuration, and the retention and legal hold of a version."""

import time

import msgspec
from quart import Blueprint

from api.core.access.locks import lock_condition_keys, may_bypass_governance
from api.core.access.principal import Context
from api.protocols.rest import descriptions
from api.protocols.rest.bodies import json_response, version_headers
from api.protocols.rest.headers import parse_boolean_parameter, requested_version
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import parse_iso_ms
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.locks import BucketLock, DefaultRetention, Lock, Retention, RetentionMode
from trilith._protocol import schema

blueprint = Blueprint("locks", __name__)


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


@blueprint.get("/buckets/<name:bucket>/lock")
@described(action="s3:GetBucketObjectLockConfiguration", returns=schema.ObjectLock, tag="buckets")
async def get_lock() -> Response:
    """Get whether a bucket has object lock, and its default retention."""
    found = await operations.buckets.find(request.bucket, request.call)
    return json_response(200, descriptions.object_lock_config_to_json(found.bucket.lock))


@blueprint.put("/buckets/<name:bucket>/lock")
@described(action="s3:PutBucketObjectLockConfiguration", body=NewLock, returns=schema.ObjectLock, tag="buckets")
async def put_lock() -> Response:
    """Enable object lock, and replace the default retention."""
    new = (await request.read_json(NewLock, 'like {"default": {"mode": "GOVERNANCE", "days": 30}}')).default
    default = None if new is None else DefaultRetention(new.mode, new.days, new.years)
    if default is not None and (reason := default.invalid()) is not None:
        raise Refused("InvalidRetentionPeriod", reason)
    await operations.buckets.set_object_lock(request.bucket, BucketLock(default), request.call)
    return json_response(200, descriptions.object_lock_config_to_json(BucketLock(default)))


@blueprint.put("/buckets/<name:bucket>/retention")
@described(
    action="s3:PutObjectRetention", body=NewRetention, query=("key", "version", "bypass"), authorized_by_view=True
)
async def put_retention() -> Response:
    """Set the retention of an object version. Returns 204."""
    new = await request.read_json(NewRetention, 'like {"mode": "GOVERNANCE", "until": "2040-01-31T00:00:00Z"}')
    until_ms = parse_iso_ms(new.until)
    if until_ms is None or until_ms <= time.time() * 1000:
        raise Refused("InvalidArgument", f"until is {new.until[:40]!r}; it must be a future time in ISO 8601")
    return await _set_retention(Retention(new.mode, until_ms))


@blueprint.delete("/buckets/<name:bucket>/retention")
@described(action="s3:PutObjectRetention", query=("key", "version", "bypass"), authorized_by_view=True)
async def delete_retention() -> Response:
    """Remove the retention of an object version. Returns 204."""
    return await _set_retention(None)


async def _set_retention(retention: Retention | None) -> Response:
    name, context = await _authorize_lock_change("s3:PutObjectRetention", Lock(retention))
    bypass = parse_boolean_parameter(request.query, "bypass") and await may_bypass_governance(
        services.authorizer, name, request.call, context
    )
    version_id = await operations.objects.set_retention(name, retention, request.call, bypass=bypass)
    return Response(204, tuple(version_headers(version_id)))


@blueprint.put("/buckets/<name:bucket>/hold")
@described(action="s3:PutObjectLegalHold", query=("key", "version"), authorized_by_view=True)
async def put_hold() -> Response:
    """Set a legal hold on an object version. Returns 204."""
    return await _set_legal_hold(hold=True)


@blueprint.delete("/buckets/<name:bucket>/hold")
@described(action="s3:PutObjectLegalHold", query=("key", "version"), authorized_by_view=True)
async def delete_hold() -> Response:
    """Remove the legal hold from an object version. Returns 204."""
    return await _set_legal_hold(hold=False)


async def _set_legal_hold(*, hold: bool) -> Response:
    name, _ = await _authorize_lock_change("s3:PutObjectLegalHold", Lock(hold=hold))
    return Response(204, tuple(version_headers(await operations.objects.set_legal_hold(name, hold, request.call))))


async def _authorize_lock_change(action: str, lock: Lock) -> tuple[ObjectName, Context]:
    name = ObjectName(request.bucket, request.key, requested_version(request.query))
    context = request.context.with_condition_keys(lock_condition_keys(lock, time.time()))
    await services.authorizer.require(action, name.bucket, name.key, request.call, context, name.which)
    return name, context
