"""REST handlers for the lifecycle rules of a bucket, and for restoring archived objects. The rules use the same JSON as
the AWS CLI."""

import msgspec
from blake3 import blake3

from api.core.access.authorizer import Authorizer
from api.core.operations.lifecycle.configuration import DOCUMENT_BYTES_MAX, Configuration
from api.core.operations.lifecycle.json_form import parse_json
from api.core.operations.lifecycle.scan import DueAction
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.values import format_upload_id
from api.protocols.rest.bodies import json_response, read_small_body
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.headers import requested_version
from api.protocols.rest.request import RestRequest
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described
from cluster.errors import Refused, translate_refusal
from metaraft.protocol.commands.lifecycle import Action
from metaraft.protocol.envelope import ObjectName

_DAYS_DIGITS_MAX = 6


class LastScan(msgspec.Struct):
    """The latest lifecycle scan of the bucket. `examined` counts versions and uploads. `skipped` counts those that were
    due, but were locked or had changed."""

    began: str
    complete: bool
    examined: int
    expired: int
    skipped: int
    moved: int = 0


class BucketLifecycle(msgspec.Struct):
    """The lifecycle rules of a bucket. `revision` changes whenever the rules change; send it in `If-Match` for a
    conditional update."""

    config: Configuration
    revision: int
    scan: LastScan


class Planned(msgspec.Struct):
    """A version or upload that a lifecycle rule would delete, or move to the storage class `to`. `id` is the version id
    or the upload id."""

    action: Action
    key: str
    id: str
    size: int
    rule: str
    to: str | None = None


class PlanPage(msgspec.Struct):
    """One page of a lifecycle plan, which lists what the rules would delete or move. More pages may follow even if this
    page is empty. `locked` counts the versions that are due but protected by object lock."""

    due: list[Planned]
    examined: int
    locked: int
    next_cursor: str | None


class ObjectRestored(msgspec.Struct):
    """The result of restoring an archived version, which is readable until `restored_until`."""

    restored_until: str


class LifecycleHandlers:
    """REST handlers for lifecycle rules."""

    def __init__(self, lifecycles: Lifecycles, authorizer: Authorizer, cursors: Cursors) -> None:
        self._lifecycles = lifecycles
        self._authorizer = authorizer
        self._cursors = cursors

    @described("get_lifecycle", returns=BucketLifecycle)
    async def get(self, request: RestRequest) -> Response:
        """Get the bucket's lifecycle rules and the results of their latest scan."""
        found = await self._lifecycles.get(request.bucket, request.call)
        if found is None:
            raise Refused("NoSuchRule", f"the bucket {request.bucket!r} has no lifecycle rules")
        configuration, revision, scan = found
        # The row count of the lifecycle scan can lag behind the other counters, because a scan step updates it only
        # with its last command.
        examined = max(scan.rows, scan.expired + scan.moved)
        last = LastScan(iso_time(scan.began_ms), scan.cursor is None, examined, scan.expired, scan.skipped, scan.moved)
        return json_response(200, BucketLifecycle(configuration, revision, last))

    @described("put_lifecycle", body=Configuration, headers=("If-Match",))
    async def put(self, request: RestRequest) -> Response:
        """Replace the bucket's lifecycle rules. Returns 204."""
        return await self._replace_rules(request, await _read_configuration(request))

    @described("delete_lifecycle", headers=("If-Match",))
    async def delete(self, request: RestRequest) -> Response:
        """Remove the bucket's lifecycle rules. Returns 204, even if there are none."""
        return await self._replace_rules(request, None)

    async def _replace_rules(self, request: RestRequest, new: Configuration | None) -> Response:
        condition = request.headers.get("if-match")
        replaces = None if condition is None else _parse_integer("If-Match", condition.strip('"'), digits_max=18)
        with translate_refusal("RulesChanged", "PreconditionFailed"):
            await self._lifecycles.put(request.bucket, new, request.call, replaces)
        return Response(204)

    @described("plan_lifecycle", body=Configuration, returns=PlanPage)
    async def plan(self, request: RestRequest) -> Response:
        """Get one page of what the lifecycle rules in the body would delete or move. The result shows keys, so this
        also needs `s3:ListBucketVersions`."""
        await self._authorizer.require("s3:ListBucketVersions", request.bucket, "", request.call, request.context)
        configuration, query = await _read_configuration(request), request.query
        days = _parse_integer("days", query.get("days", "0"), _DAYS_DIGITS_MAX)
        scope = ("lifecycle", request.bucket, blake3(msgspec.msgpack.encode(configuration)).hexdigest())
        cursor = bytes.fromhex(self._cursors.open(scope, query["cursor"])) if "cursor" in query else b""
        page = await self._lifecycles.dry_run_rules(request.bucket, configuration, cursor, days, request.call)
        after = None if page.cursor is None else self._cursors.seal(scope, page.cursor.hex())
        return json_response(
            200, PlanPage([_planned_action_entry(due) for due in page.due], page.rows, page.locked, after)
        )

    @described("restore_object", returns=ObjectRestored)
    async def restore(self, request: RestRequest) -> Response:
        """Make an archived version readable for the number of days in `?days`."""
        name = ObjectName(request.bucket, request.key, requested_version(request.query))
        days = _parse_integer("days", request.query.get("days", ""), _DAYS_DIGITS_MAX)
        done = await self._lifecycles.restore(name, days, request.call)
        return json_response(200, ObjectRestored(iso_time(done.until_ms)))


async def _read_configuration(request: RestRequest) -> Configuration:
    return parse_json(await read_small_body(request.http, DOCUMENT_BYTES_MAX, limit="lifecycle_body_bytes_max"))


def _parse_integer(name: str, text: str, digits_max: int) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= digits_max):
        raise Refused("InvalidArgument", f"{name} must be a number of at most {digits_max} digits, not {text[:40]!r}")
    return int(text)


def _planned_action_entry(due: DueAction) -> Planned:
    expiry = due.expiry
    name = format_upload_id(expiry.upload_id) if expiry.action == "upload" else due.version_id
    return Planned(expiry.action, expiry.key, name, due.size, due.rule_id, expiry.storage_class or None)
