"""`GET /trace`: the live requests of all hosts, page by page."""

from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.data.nodes import Nodes
from api.operator.request import NO_STORE, request
from api.operator.trace.pages import PARAMETERS, read_trace_page
from api.operator.trace.schema import TracePage
from api.runtime.openapi.operations import described
from cluster.config import Config


def trace_blueprint(nodes: Nodes, config: Config) -> Blueprint:
    """Return the route `/trace`."""
    blueprint = Blueprint("trace", __name__)

    @blueprint.get("/trace")
    @described(action="trilith:TraceRequests", returns=TracePage, query=tuple(PARAMETERS))
    async def trace_requests() -> ResponseReturnValue:
        """List the requests that finished on any host since the previous page. A call without a cursor starts a
        trace."""
        page = await read_trace_page(nodes, [api.name for api in config.api], request.parameters(*PARAMETERS))
        return jsonify(page), NO_STORE

    return blueprint
