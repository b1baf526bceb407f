"""Handlers for the inventories of a bucket."""

import time
from dataclasses import dataclass

from api.core.operations.inventory.configuration import InventoryConfiguration, decode_configuration
from api.core.operations.inventory.inventories import Inventories
from api.core.operations.inventory.permissions import CONFIGURE
from api.core.operations.jobs.actors import CallWithContext
from api.protocols.rest.bodies import json_response
from api.protocols.rest.inventory_schema import InventoryEntry, InventoryList, ReportEntry, ReportStarted
from api.protocols.rest.request import RestRequest, RouteTable
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described
from metaraft.protocol.inventory import Inventory, InventoryReportRow


@dataclass(frozen=True, slots=True)
class InventoryHandlers:
    """REST handlers for the inventories of a bucket."""

    inventories: Inventories

    def routes(self) -> RouteTable:
        """Return the routes of these handlers."""
        reading = "s3:GetInventoryConfiguration"
        return {
            "inventories": {"GET": (reading, self.all, ())},
            "inventory": {
                "GET": (reading, self.get, ()),
                "PUT": (CONFIGURE, self.put, ()),
                "DELETE": (CONFIGURE, self.delete, ()),
            },
            "reports": {"POST": (CONFIGURE, self.start, ())},
        }

    @described("list_inventories", returns=InventoryList)
    async def all(self, request: RestRequest) -> Response:
        """List all inventories of a bucket."""
        return json_response(
            200, InventoryList([*map(_inventory_entry, await self.inventories.list_all(request.bucket, request.call))])
        )

    @described("get_inventory", returns=InventoryEntry)
    async def get(self, request: RestRequest) -> Response:
        """Get an inventory with the state of its reports."""
        return json_response(
            200, _inventory_entry(await self.inventories.find(request.bucket, request.label, request.call))
        )

    @described("put_inventory", body=InventoryConfiguration)
    async def put(self, request: RestRequest) -> Response:
        """Add or replace an inventory. Returns 204. Its reports are generated with the caller's permissions."""
        given = await request.json(
            InventoryConfiguration, "an S3 InventoryConfiguration in JSON", "an inventory configuration"
        )
        await self.inventories.put(request.bucket, request.label, given, CallWithContext(request.call, request.context))
        return Response(204)

    @described("delete_inventory")
    async def delete(self, request: RestRequest) -> Response:
        """Remove an inventory. Returns 204, even if it does not exist. Its reports are kept."""
        await self.inventories.remove(request.bucket, request.label, request.call)
        return Response(204)

    @described("start_report", returns=ReportStarted, status=202)
    async def start(self, request: RestRequest) -> Response:
        """Start an inventory report of the bucket's current state. Returns 202."""
        return json_response(
            202, ReportStarted(await self.inventories.start_report(request.bucket, request.label, request.call))
        )


def _inventory_entry(one: Inventory) -> InventoryEntry:
    return InventoryEntry(
        configuration=decode_configuration(one.definition.configuration),
        user=one.definition.starter.name,
        running=_report_entry(one.running),
        last=_report_entry(one.last),
        next=None if one.running or one.due_ms is None else iso_time(one.due_ms or int(time.time() * 1000)),
        error=one.error or None,
    )


def _report_entry(one: InventoryReportRow | None) -> ReportEntry | None:
    if one is None:
        return None
    return ReportEntry(one.revision, iso_time(one.created_ms), one.objects, one.files, one.manifest or None)
