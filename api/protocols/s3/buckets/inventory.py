"""Handlers that get, put, delete and list the inventory configurations of a bucket."""

from dataclasses import dataclass

from api.core.operations.inventory.configuration import decode_configuration
from api.core.operations.inventory.inventories import Inventories
from api.core.operations.jobs.actors import CallWithContext
from api.protocols.s3.formats.inventory import LIST_ROOT, ROOT, configuration_elements, parse_configuration
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import no_content_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.inventory import Inventory


@dataclass(frozen=True, slots=True)
class InventoryHandlers:
    """Handlers for the inventories of a bucket."""

    inventories: Inventories

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name."""
        return {
            "GetBucketInventoryConfiguration": self._get,
            "PutBucketInventoryConfiguration": self._put,
            "DeleteBucketInventoryConfiguration": self._delete,
            "ListBucketInventoryConfigurations": self._list,
        }

    async def _get(self, request: S3Request) -> Response:
        with suppress_refused("NoSuchInventory"):
            found = await self.inventories.find(request.bucket, request.query["id"], request.call)
            return xml_response(xml.document(ROOT, _inventory_xml_elements(found)))
        raise Refused(
            "NoSuchConfiguration",
            "The bucket has no inventory configuration with this id",
            detail={"bucket": request.bucket},
        )

    async def _put(self, request: S3Request) -> Response:
        given, acting = (
            parse_configuration(await read_document(request, ROOT)),
            CallWithContext(request.call, request.context),
        )
        await self.inventories.put(request.bucket, request.query.get("id", ""), given, acting)
        return no_content_response()

    async def _delete(self, request: S3Request) -> Response:
        await self.inventories.remove(request.bucket, request.query.get("id", ""), request.call)
        return no_content_response()

    async def _list(self, request: S3Request) -> Response:
        """Handle ListBucketInventoryConfigurations. The response is never truncated, because all inventories fit on one
        page."""
        found = [
            xml.group(ROOT, *_inventory_xml_elements(one))
            for one in await self.inventories.list_all(request.bucket, request.call)
        ]
        return xml_response(xml.document(LIST_ROOT, [*found, xml.boolean_element("IsTruncated", value=False)]))


def _inventory_xml_elements(inventory: Inventory) -> list[str]:
    return configuration_elements(decode_configuration(inventory.definition.configuration))
