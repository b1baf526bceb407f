"""REST routes for the inventories of a bucket."""

import time

from quart import Blueprint

from api.core.operations.inventory.configuration import InventoryConfiguration, decode_configuration
from api.core.operations.inventory.permissions import CONFIGURE
from api.core.operations.jobs.actors import CallWithContext
from api.protocols.rest.bodies import json_response
from api.protocols.rest.inventory_schema import InventoryEntry, InventoryList, ReportEntry, ReportStarted
from api.protocols.rest.request import request, services
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described
from metaraft.protocol.inventory import Inventory, InventoryReportRow

blueprint = Blueprint("inventory", __name__)


@blueprint.get("/buckets/<name:bucket>/inventories")
@described(action="s3:GetInventoryConfiguration", returns=InventoryList)
async def list_inventories() -> Response:
    """List all inventories of a bucket."""
    return json_response(
        200, InventoryList([*map(_inventory_entry, await services.inventories.list_all(request.bucket, request.call))])
    )


@blueprint.get("/buckets/<name:bucket>/inventories/<name:name>")
@described(action="s3:GetInventoryConfiguration", returns=InventoryEntry, logged_as="inventory")
async def get_inventory(name: str) -> Response:
    """Get an inventory with the state of its reports."""
    return json_response(200, _inventory_entry(await services.inventories.find(request.bucket, name, request.call)))


@blueprint.put("/buckets/<name:bucket>/inventories/<name:name>")
@described(action=CONFIGURE, body=InventoryConfiguration, authorized_by_view=True, logged_as="inventory")
async def put_inventory(name: str) -> Response:
    """Add or replace an inventory. Returns 204. Its reports are generated with the caller's permissions."""
    given = await request.read_json(
        InventoryConfiguration, "an S3 InventoryConfiguration in JSON", "an inventory configuration"
    )
    await services.inventories.put(request.bucket, name, given, CallWithContext(request.call, request.context))
    return Response(204)


@blueprint.delete("/buckets/<name:bucket>/inventories/<name:name>")
@described(action=CONFIGURE, logged_as="inventory")
async def delete_inventory(name: str) -> Response:
    """Remove an inventory. Returns 204, even if it does not exist. Its reports are kept."""
    await services.inventories.remove(request.bucket, name, request.call)
    return Response(204)


@blueprint.post("/buckets/<name:bucket>/inventories/<name:name>/reports")
@described(action=CONFIGURE, returns=ReportStarted, status=202)
async def start_report(name: str) -> Response:
    """Start an inventory report of the bucket's current state. Returns 202."""
    return json_response(
        202, ReportStarted(await services.inventories.start_report(request.bucket, name, request.call))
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
