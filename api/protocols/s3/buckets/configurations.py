"""Serves GET, PUT and DELETE for every bucket setting in `api.protocols.s3.settings`.

An S3 bucket configuration that has no module in that package cannot be set. Requests for it get the response that S3
returns for a bucket without that configuration.
"""

from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pkgutil import iter_modules

from api.core.operations.buckets import Buckets
from api.core.operations.objects import Objects
from api.protocols.s3 import settings
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.lookup import find_version
from api.protocols.s3.protocol.operations import OPERATIONS
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.protocols.s3.protocol.xml_setting import XmlSetting
from api.runtime.http.conditions import parse_entity_tags
from api.runtime.http.messages import Response
from cluster.errors import Refused


@dataclass(frozen=True, slots=True)
class ConfigurationHandlers:
    """Handlers for the supported bucket settings, and for the S3 configurations that are always reported as unset."""

    buckets: Buckets
    objects: Objects

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name. Each bucket setting handles the operations that have its
        query parameter."""
        table: dict[str, Handler] = {
            row.name: self.report_not_configured for row in OPERATIONS if row.support == "none configured"
        }
        for module in iter_modules(settings.__path__, f"{settings.__name__}."):
            setting = import_module(module.name).SETTING
            rows = [row for row in OPERATIONS if row.target == "bucket" and row.query == (setting.query,)]
            table |= {row.name: partial(self.handle_setting, setting) for row in rows}
        return table

    async def handle_setting[T](self, setting: XmlSetting[T], request: S3Request) -> Response:
        """Read, replace or delete a setting. Unlike in S3, a read has an ETag, and some changes honour If-Match.

        Raises Refused (NoSuchBucket, PreconditionFailed, and the errors of the setting).
        """
        bucket, call = request.bucket, request.call
        condition = request.headers.get("if-match") if request.operation.uses_header("if-match") else None
        if_match = parse_entity_tags(condition, weak=False)
        if request.operation.method == "DELETE":
            await setting.stored.put(self.buckets, bucket, None, call, if_match)
            return no_content_response()
        if request.operation.method == "PUT":
            document = await read_document(request, setting.root, bytes_max=setting.bytes_max)
            await setting.stored.put(self.buckets, bucket, setting.parse(document), call, if_match)
            return no_content_response() if setting.put_status == 204 and not request.like_minio else empty_response()
        stored, etag = await setting.stored.get_with_etag(self.buckets, bucket, call)
        if (value := stored or setting.default) is None:
            raise Refused(setting.absent_code, setting.absent_message, detail={"bucket": bucket})
        return xml_response(setting.write(value), ("etag", f'"{etag}"'))

    async def report_not_configured(self, request: S3Request) -> Response:
        """Handle a request for an unsupported configuration by reporting it as unset. Deleting it succeeds.

        Raises Refused (NoSuchBucket, NoSuchKey, or S3's error for the missing configuration).
        """
        operation, names = request.operation, {}
        if operation.target == "object":
            await find_version(self.objects, request)
            names = {"Bucket": request.bucket, "Key": xml.replace_invalid_characters(request.key)}
        else:
            await self.buckets.find(request.bucket, request.call)
        if operation.method == "DELETE":
            return no_content_response()
        if operation.none in operation.errors:
            message = f"The {operation.target} has no {operation.name.removeprefix('Get')}"
            raise Refused(operation.none, message, detail={"bucket": request.bucket})
        elements = [xml.element(*one) for one in (*operation.defaults, *names.items())]
        return xml_response(xml.document(operation.none, elements))
