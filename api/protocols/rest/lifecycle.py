"""REST routes for the lifecycle rules of a bucket, and for restoring archived objects. The rules use the same JSON as
the AWS CLI."""

import msgspec
from blake3 import blake3
from quart import Blueprint

from api.core.operations.lifecycle.configuration import DOCUMENT_BYTES_MAX, Configuration
from api.core.operations.lifecycle.json_form import parse_json
from api.core.operations.lifecycle.scan import DueAction
from api.core.operations.values import format_upload_id
from api.protocols.rest.bodies import json_response
from api.protocols.rest.headers import requested_version
from api.protocols.rest.lifecycle_schema import BucketLifecycle, LastScan, ObjectRestored, Planned, PlanPage
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described
from cluster.errors import Refused, translate_refusal
from metaraft.protocol.envelope import ObjectName

_DAYS_DIGITS_MAX = 6

blueprint = Blueprint("lifecycle", __name__)


@blueprint.get("/buckets/<name:bucket>/lifecycle")
@described(action="s3:GetLifecycleConfiguration", returns=BucketLifecycle)
async def get_lifecycle() -> Response:
    """Get the bucket's lifecycle rules and the results of their latest scan."""
    found = await operations.lifecycles.get(request.bucket, request.call)
    if found is None:
        raise Refused("NoSuchRule", f"the bucket {request.bucket!r} has no lifecycle rules")
    configuration, revision, scan = found
    # The row count of the lifecycle scan can lag behind the other counters, because a scan step updates it only
    # with its last command.
    examined = max(scan.rows, scan.expired + scan.moved)
    last = LastScan(iso_time(scan.began_ms), scan.cursor is None, examined, scan.expired, scan.skipped, scan.moved)
    return json_response(200, BucketLifecycle(configuration, revision, last))


@blueprint.put("/buckets/<name:bucket>/lifecycle")
@described(action="s3:PutLifecycleConfiguration", body=Configuration, headers=("If-Match",))
async def put_lifecycle() -> Response:
    """Replace the bucket's lifecycle rules. Returns 204."""
    return await _replace_rules(await _read_configuration())


@blueprint.delete("/buckets/<name:bucket>/lifecycle")
@described(action="s3:PutLifecycleConfiguration", headers=("If-Match",))
async def delete_lifecycle() -> Response:
    """Remove the bucket's lifecycle rules. Returns 204, even if there are none."""
    return await _replace_rules(None)


async def _replace_rules(new: Configuration | None) -> Response:
    condition = request.message.headers.get("if-match")
    replaces = None if condition is None else _parse_integer("If-Match", condition.strip('"'), digits_max=18)
    with translate_refusal("RulesChanged", "PreconditionFailed"):
        await operations.lifecycles.put(request.bucket, new, request.call, replaces)
    return Response(204)


@blueprint.post("/buckets/<name:bucket>/lifecycle/plan")
@described(action="s3:PutLifecycleConfiguration", body=Configuration, returns=PlanPage, query=("days", "cursor"))
async def plan_lifecycle() -> Response:
    """Get one page of what the lifecycle rules in the body would delete or move. The result shows keys, so this
    also needs `s3:ListBucketVersions`."""
    await services.authorizer.require("s3:ListBucketVersions", request.bucket, "", request.call, request.context)
    configuration, query = await _read_configuration(), request.query
    days = _parse_integer("days", query.get("days", "0"), _DAYS_DIGITS_MAX)
    scope = ("lifecycle", request.bucket, blake3(msgspec.msgpack.encode(configuration)).hexdigest())
    cursor = bytes.fromhex(services.cursors.open(scope, query["cursor"])) if "cursor" in query else b""
    page = await operations.lifecycles.dry_run_rules(request.bucket, configuration, cursor, days, request.call)
    after = None if page.cursor is None else services.cursors.seal(scope, page.cursor.hex())
    return json_response(200, PlanPage([_planned_action_entry(due) for due in page.due], page.rows, page.locked, after))


@blueprint.post("/buckets/<name:bucket>/restore")
@described(action="s3:RestoreObject", returns=ObjectRestored, query=("key", "version", "days"), tag="objects")
async def restore_object() -> Response:
    """Make an archived version readable for the number of days in `?days`."""
    name = ObjectName(request.bucket, request.key, requested_version(request.query))
    days = _parse_integer("days", request.query.get("days", ""), _DAYS_DIGITS_MAX)
    done = await operations.lifecycles.restore(name, days, request.call)
    return json_response(200, ObjectRestored(iso_time(done.until_ms)))


async def _read_configuration() -> Configuration:
    return parse_json(await request.read_body(DOCUMENT_BYTES_MAX, "lifecycle_body_bytes_max"))


def _parse_integer(name: str, text: str, digits_max: int) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= digits_max):
        raise Refused("InvalidArgument", f"{name} must be a number of at most {digits_max} digits, not {text[:40]!r}")
    return int(text)


def _planned_action_entry(due: DueAction) -> Planned:
    expiry = due.expiry
    name = format_upload_id(expiry.upload_id) if expiry.action == "upload" else due.version_id
    return Planned(expiry.action, expiry.key, name, due.size, due.rule_id, expiry.storage_class or None)
