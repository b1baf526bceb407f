"""Handlers for GetBucketLifecycleConfiguration, PutBucketLifecycleConfiguration and DeleteBucketLifecycle.

Unlike MinIO, Trilith does not return the time at which the rules were last changed. The audit log records it.
"""

from dataclasses import dataclass

from api.core.operations.lifecycle.configuration import DOCUMENT_BYTES_MAX
from api.core.operations.lifecycles import Lifecycles
from api.protocols.s3.formats.lifecycle import MINIMUM_SIZE, ROOT, parse_configuration, write_configuration
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused


@dataclass(frozen=True, slots=True)
class LifecycleHandlers:
    """Handlers for the lifecycle rules of a bucket. Responses include the `MINIMUM_SIZE` header, because Terraform
    polls until it reads back the value that it has set."""

    lifecycles: Lifecycles

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name."""
        return {
            "GetBucketLifecycleConfiguration": self._get,
            "PutBucketLifecycleConfiguration": self._put,
            "DeleteBucketLifecycle": self._delete,
        }

    async def _get(self, request: S3Request) -> Response:
        lifecycle = await self.lifecycles.get(request.bucket, request.call)
        if lifecycle is None:
            message = "The lifecycle configuration does not exist"
            raise Refused("NoSuchLifecycleConfiguration", message, detail={"bucket": request.bucket})
        found = lifecycle.configuration
        return xml_response(write_configuration(found), (MINIMUM_SIZE, found.transition_default_minimum_object_size))

    async def _put(self, request: S3Request) -> Response:
        document = await read_document(request, ROOT, bytes_max=DOCUMENT_BYTES_MAX)
        new = parse_configuration(document, request.headers.get(MINIMUM_SIZE))
        await self.lifecycles.put(request.bucket, new, request.call)
        return empty_response((MINIMUM_SIZE, new.transition_default_minimum_object_size))

    async def _delete(self, request: S3Request) -> Response:
        await self.lifecycles.put(request.bucket, None, request.call)
        return no_content_response()
