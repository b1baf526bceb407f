"""Bucket configurations that cannot be created yet: reads return what S3 returns for a bucket without one."""

from dataclasses import dataclass

from api.http.messages import Response
from api.operations.buckets import Buckets
from api.s3.protocol import xml
from api.s3.protocol.operations import OPERATIONS
from api.s3.protocol.request import Handler, S3Request
from api.s3.protocol.responses import no_content, xml_response
from cluster.errors import Refused


@dataclass(frozen=True, slots=True)
class ConfigurationHandlers:
    """The handler of all operations whose support is `none configured`."""

    buckets: Buckets

    def table(self) -> dict[str, Handler]:
        return {operation.name: self.respond for operation in OPERATIONS if operation.support == "none configured"}

    async def respond(self, request: S3Request) -> Response:
        """The response without a configuration; a delete succeeds.

        Raises Refused (NoSuchBucket, or the error of the configuration).
        """
        await self.buckets.find(request.bucket, request.call)
        operation = request.operation
        if operation.method == "DELETE":
            return no_content()
        if operation.none in operation.errors:
            what = operation.name.removeprefix("Get")
            detail = {"bucket": request.bucket}
            raise Refused(operation.none, f"The bucket {request.bucket!r} has no {what}", detail=detail)
        elements = [xml.flag("IsTruncated", value=False)] if operation.name.startswith("List") else []
        return xml_response(xml.document(operation.none, elements))
