"""Handlers for GetBucketReplication, PutBucketReplication and DeleteBucketReplication."""

from dataclasses import dataclass

from api.core.operations.replication.configuration import DOCUMENT_BYTES_MAX
from api.core.operations.replications import Replications
from api.protocols.s3.formats.replication import ROOT, parse_configuration, write_configuration
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused, translate_refusal


@dataclass(frozen=True, slots=True)
class ReplicationHandlers:
    """Handlers for the replication rules of a bucket."""

    replications: Replications

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name."""
        return {
            "GetBucketReplication": self._get,
            "PutBucketReplication": self._put,
            "DeleteBucketReplication": self._delete,
        }

    async def _get(self, request: S3Request) -> Response:
        found = await self.replications.get(request.bucket, request.call)
        if found is None:
            message = "The replication configuration was not found"
            raise Refused("ReplicationConfigurationNotFoundError", message, detail={"bucket": request.bucket})
        return xml_response(write_configuration(found.configuration))

    async def _put(self, request: S3Request) -> Response:
        new = parse_configuration(await read_document(request, ROOT, bytes_max=DOCUMENT_BYTES_MAX))
        with translate_refusal("NoSuchTarget", "InvalidRequest"):
            await self.replications.put(request.bucket, new, request.call)
        return empty_response()

    async def _delete(self, request: S3Request) -> Response:
        await self.replications.put(request.bucket, None, request.call)
        return no_content_response()
