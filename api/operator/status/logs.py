"""`GET /logs`: the logs of all hosts. Any chunk daemon or member of a host can read them, so this needs no quorum."""

from collections.abc import Awaitable, Callable
from functools import partial

import msgspec
import trio
from quart import Blueprint, ResponseReturnValue, jsonify

from api.operator.request import NO_STORE, request
from api.operator.schema import HostFacts
from api.operator.status.report import StatusInputs
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from api.runtime.openapi.operations import described
from cluster.errors import UNDECODABLE, Refused, TrilithError
from cluster.local.log_search import HostLog, LogFilter, LogPage
from cluster.rpc.logs import SEARCH_TIMEOUT_S, search_logs_as_json
from metaraft.protocol.messages import Method

PARAMETERS = ("host", "process", "level", "text", "written_after", "requests", "limit", "cursor", "audit")

type _LogPositions = dict[str, dict[str, int]]


def logs_blueprint(survey: Callable[[], Awaitable[StatusInputs]]) -> Blueprint:
    """Return the route `/logs`."""
    blueprint = Blueprint("logs", __name__)

    @blueprint.get("/logs")
    @described(action="trilith:TraceRequests", returns=LogPage, query=PARAMETERS)
    async def read_logs() -> ResponseReturnValue:
        """Return the latest lines from the logs of all hosts."""
        query = request.parameters(*PARAMETERS)
        wanted, ends = _parse_log_query(query)
        return jsonify(await _read_log_page(await survey(), query.get("host"), wanted, ends)), NO_STORE

    return blueprint


def _parse_log_query(query: dict[str, str]) -> tuple[LogFilter, _LogPositions]:
    """Parse the query into a log filter and the cursor's position in each log.

    Raises Refused (InvalidArgument) if a parameter is invalid.
    """
    if (since_ms := parse_iso_ms(query.get("written_after", iso_time(0)))) is None or not 0 <= since_ms < 2**47:
        raise Refused("InvalidArgument", "written_after must be a time such as 2026-03-01T09:30:00Z")
    try:
        wanted = msgspec.convert(query | {"since": iso_time(since_ms).removesuffix("Z")}, LogFilter, strict=False)
        return wanted, msgspec.json.decode(query.get("cursor", "{}"), type=dict[str, dict[str, int]])
    except UNDECODABLE as error:
        raise Refused("InvalidArgument", f"a query parameter is not valid: {error}") from error


async def _read_log_page(survey: StatusInputs, only: str | None, wanted: LogFilter, ends: _LogPositions) -> LogPage:
    """Read one page of log lines from all hosts, or from the host `only`.

    Raises Refused if that host does not exist (NoSuchHost), or if the requested process has no log (NoSuchNode).
    """
    page, hosts = LogPage([], False, []), [one for one in survey.facts.hosts if only in (None, one.name)]
    if not hosts:
        raise Refused("NoSuchHost", f"there is no host {only!r}; `trilith host list` lists the hosts")
    hosts = [one for one in hosts if wanted.process in (*one.members, *one.disks, *one.services)] or hosts

    async def read(host: HostFacts) -> None:
        found = await _read_host_logs(survey, host, msgspec.structs.replace(wanted, after=ends.get(host.name, {})))
        page.lines += [msgspec.structs.replace(line, host=host.name) for line in found.lines]
        page.missing += [f"{host.name or 'this host'}: {reason}" for reason in found.unreadable]
        page.more |= found.more
        ends[host.name] = ends.get(host.name, {}) | found.ends

    async with trio.open_nursery() as nursery:
        for host in hosts:
            nursery.start_soon(read, host)
    if wanted.process and not page.missing and not any(ends.values()):
        raise Refused("NoSuchNode", f"{wanted.process!r} has no log; `trilith status --all` lists the processes")
    lines, cursor = sorted(page.lines, key=lambda line: line.time), msgspec.json.encode(ends).decode()
    return LogPage(lines[-wanted.limit :], page.more or len(lines) > wanted.limit, sorted(page.missing), cursor)


async def _read_host_logs(survey: StatusInputs, host: HostFacts, wanted: LogFilter) -> HostLog:
    deadline, reason = trio.current_time() + SEARCH_TIMEOUT_S + 1, "none of its disks and members responds"
    slots = [one.slot for one in survey.facts.members if one.up and one.name in host.members]
    calls: list[Callable[[bytes], Awaitable[bytes]]] = [
        *(
            partial(node.logs, deadline=deadline)
            for node in survey.nodes.responding_daemons()
            if node.name in host.disks
        ),
        *(partial(survey.meta.channel(slot).call, Method.LOGS, deadline=deadline) for slot in slots),
    ]
    for call in [partial(search_logs_as_json, survey.config)] if host is survey.facts.own_host else calls:
        try:
            return msgspec.json.decode(await call(msgspec.json.encode(wanted)), type=HostLog)
        except TrilithError as error:
            reason = error.message
    return HostLog(unreadable=[reason])
