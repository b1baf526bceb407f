"""Operator API routes that manage the standbys of a primary, and that promote a standby."""

from collections.abc import Awaitable, Callable

from msgspec.structs import replace
from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.operations.commits import commit
from api.operator.process import ApiProcessState
from api.operator.request import NO_STORE, request
from api.operator.schema import NewStandby, Promotion, PromotionRequest, StandbyAdded, StandbyLimit, StandbyList
from api.operator.standby.facts import SILENT_S, read_standbys
from api.operator.standby.gate import call_leader, read_standby_contacts
from api.operator.standby.protocol import TOKEN_PREFIX
from api.operator.users import begin_request, read_body
from api.protocols.origin.token import EdgeToken
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.local.standby import is_standby, read_standby_record, refuse_on_standby, write_standby_record
from cluster.tasks import in_thread
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.standbys import AddStandby, LimitStandby, RemoveStandby
from metaraft.protocol.messages import Method
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.standbys import hash_standby_secret

_ADVICE = "add, change and remove standbys at the primary"


def standbys_blueprint(
    meta: MetaClient,
    config: Config,
    process: ApiProcessState,
    new_token: Callable[[str, tuple[str, ...]], Awaitable[EdgeToken]],
) -> Blueprint:
    """Return the routes for standbys."""
    blueprint = Blueprint("standbys", __name__)

    @blueprint.get("/standbys")
    @described(action="trilith:ReadStatus", returns=StandbyList)
    async def list_standbys() -> ResponseReturnValue:
        """List the standbys with their lag. A standby lists itself."""
        calls = MetaCalls(meta, until=begin_request("admin:ListStandbys").deadline)
        if process.standby:
            return jsonify(StandbyList([process.standby.facts()])), NO_STORE
        space = (await calls.read(GetSpace())).space
        return jsonify(StandbyList(await read_standbys(calls, space.fenced_by))), NO_STORE

    @blueprint.post("/standbys")
    @described(body=NewStandby, returns=StandbyAdded, status=201)
    async def add_standby() -> ResponseReturnValue:
        """Register a standby, and return its token."""
        call, body = begin_request("admin:AddStandby"), await read_body(NewStandby, config.limits)
        call.notes.resource = f"/standbys/{body.name}"
        refuse_on_standby(config.base, _ADVICE)
        token = await new_token(body.name, body.urls)
        await commit(meta, AddStandby(body.name, hash_standby_secret(token.secret), body.bytes_per_s), call)
        return jsonify(StandbyAdded(body.name, token.to_text(TOKEN_PREFIX), token.origins)), 201, NO_STORE

    @blueprint.put("/standbys/<name:name>")
    @described(body=StandbyLimit)
    async def limit_standby(name: str) -> ResponseReturnValue:
        """Set the bandwidth limit of a standby."""
        call, body = begin_request("admin:LimitStandby"), await read_body(StandbyLimit, config.limits)
        refuse_on_standby(config.base, _ADVICE)
        await commit(meta, LimitStandby(name, body.bytes_per_s), call)
        return "", 204

    @blueprint.delete("/standbys/<name:name>")
    @described(query=("unfence",))
    async def remove_standby(name: str) -> ResponseReturnValue:
        """Remove a standby, and revoke its credential. On that standby after its promotion, stop calling the old
        primary."""
        call, record = begin_request("admin:RemoveStandby", "unfence"), read_standby_record(config.base)
        refuse_on_standby(config.base, _ADVICE)
        is_own_name = process.pending_fence is not None and process.pending_fence.name == name
        if unfences := request.parameters("unfence").get("unfence") == "true":
            await _refuse_during_handover(MetaCalls(meta, until=call.deadline), name)
        with suppress_refused(*["NoSuchStandby"] * is_own_name):  # a standby of this cluster may have the same name
            command = RemoveStandby(name, unfences)
            await commit(meta, command, call, call.idempotency_key("RemoveStandby", "", "", name))
            return "", 204
        assert record is not None
        await in_thread(write_standby_record, config.base, replace(record, stage="done"))
        process.pending_fence = None
        return "", 204

    @blueprint.post("/standbys/wait/skip")
    @described()
    async def skip_standbys() -> ResponseReturnValue:
        """Serve clients after a start without having heard from all standbys. The next start waits again."""
        calls = MetaCalls(meta, until=begin_request("admin:SkipStandbys").deadline)
        refuse_on_standby(config.base, "to let it serve clients, run `trilith standby promote`")
        space = (await calls.read(GetSpace())).space
        if space.fenced_by:
            raise Refused("StandbyPromoted", f"the standby {space.fenced_by} has replaced this cluster")
        if space.awaited_standbys:
            await call_leader(calls, Method.SKIP_STANDBYS, b"")
        return "", 204

    @blueprint.post("/promotion")
    @described(body=PromotionRequest, returns=Promotion)
    async def promote_standby() -> ResponseReturnValue:
        """Promote this standby. Repeat the request until `is_done` is true. The server then restarts as the primary."""
        begin_request("admin:PromoteStandby")
        body = await read_body(PromotionRequest, config.limits)
        if process.standby is not None:
            return jsonify(await process.standby.promote(force=body.force, plan=body.plan)), NO_STORE
        if is_standby(config.base):
            raise Unavailable("NotReady", "the standby is still starting")
        raise Refused("NotAStandby", "this cluster is not a standby; it may have been promoted already")

    return blueprint


async def _refuse_during_handover(meta: MetaCalls[MetaClient], name: str) -> None:
    """Raise Refused (HandoverUnderWay) if the standby has fenced this site, and may be about to serve clients."""
    space = (await meta.read(GetSpace())).space
    if space.is_handing_over and space.fenced_by == name:
        contacts = await read_standby_contacts(meta)
        silent_s, _ = contacts.reports.get(name, (contacts.leading_s, None))
        if silent_s < SILENT_S:
            outcome = "it finishes its promotion or gives it up by itself"
            raise Refused("HandoverUnderWay", f"the standby {name} has not been silent for long; {outcome}")
