"""Handlers for object lock: a bucket's configuration, and the retention and legal hold of a version."""

import time
from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.locks import lock_condition_keys, may_bypass_governance
from api.core.operations.buckets import Buckets
from api.core.operations.objects import Objects
from api.protocols.s3.formats import locks
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.lookup import find_version, requested_version, with_s3_error_details
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.locks import Lock


@dataclass(frozen=True, slots=True)
class LockHandlers:
    """Handlers for object lock. Writes to a version are authorized here, because policies may depend on the body."""

    buckets: Buckets
    objects: Objects
    authorizer: Authorizer

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name."""
        return {
            "GetObjectLockConfiguration": self._get_configuration,
            "PutObjectLockConfiguration": self._put_configuration,
            "GetObjectRetention": self._get_retention,
            "PutObjectRetention": self._put_retention,
            "GetObjectLegalHold": self._get_legal_hold,
            "PutObjectLegalHold": self._put_legal_hold,
        }

    async def _get_configuration(self, request: S3Request) -> Response:
        lock = (await self.buckets.find(request.bucket, request.call)).bucket.lock
        if lock is None:
            message = "Object Lock configuration does not exist for this bucket"
            raise Refused("ObjectLockConfigurationNotFoundError", message, detail={"bucket": request.bucket})
        return xml_response(locks.write_configuration(lock))

    async def _put_configuration(self, request: S3Request) -> Response:
        lock = locks.parse_configuration(await read_document(request, "ObjectLockConfiguration"))
        await self.buckets.set_object_lock(request.bucket, lock, request.call)
        return empty_response()

    async def _get_retention(self, request: S3Request) -> Response:
        retention = (await self._read_object_lock(request)).retention
        if retention is None:
            raise _no_lock_configuration_error()
        return xml_response(locks.write_retention(retention))

    async def _get_legal_hold(self, request: S3Request) -> Response:
        hold = (await self._read_object_lock(request)).hold
        if hold is None:
            raise _no_lock_configuration_error()
        return xml_response(locks.write_legal_hold(hold))

    async def _read_object_lock(self, request: S3Request) -> Lock:
        await self.buckets.require_object_lock(request.bucket, request.call)
        return (await find_version(self.objects, request)).version.lock or Lock()

    async def _put_retention(self, request: S3Request) -> Response:
        name, call, now = _requested_object(request), request.call, time.time()
        retention = locks.parse_retention(await read_document(request, "Retention"), now)
        context = request.context.with_condition_keys(lock_condition_keys(Lock(retention), now))
        await self.authorizer.require("s3:PutObjectRetention", name.bucket, name.key, call, context, name.which)
        is_bypass_requested = locks.parse_boolean_header(request.headers, locks.BYPASS)
        bypass = is_bypass_requested and await may_bypass_governance(self.authorizer, name, call, context)
        with with_s3_error_details(name.key):
            version_id = await self.objects.set_retention(name, retention, call, bypass=bypass)
        return empty_response(*version_headers(version_id))

    async def _put_legal_hold(self, request: S3Request) -> Response:
        name, call = _requested_object(request), request.call
        hold = locks.parse_legal_hold(await read_document(request, "LegalHold"))
        context = request.context.with_condition_keys(lock_condition_keys(Lock(hold=hold), time.time()))
        await self.authorizer.require("s3:PutObjectLegalHold", name.bucket, name.key, call, context, name.which)
        with with_s3_error_details(name.key):
            version_id = await self.objects.set_legal_hold(name, hold, call)
        return empty_response(*version_headers(version_id))


def _requested_object(request: S3Request) -> ObjectName:
    return ObjectName(request.bucket, request.key, requested_version(request.query))


def _no_lock_configuration_error() -> Refused:
    return Refused("NoSuchObjectLockConfiguration", "The specified object does not have a ObjectLock configuration")
