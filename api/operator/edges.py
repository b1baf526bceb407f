"""Operator API routes that list, register and remove edge caches."""

from collections.abc import Awaitable, Callable

import trio
from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.operations.commits import commit
from api.operator.request import NO_STORE
from api.operator.schema import StatusFacts
from api.operator.users import begin_request, read_body
from api.protocols.origin.addresses import (
    ORIGINS_MAX,
    ObjectPortListener,
    certificate_for_edge_to_trust,
    origin_urls_for_token,
    validate_origin_url,
)
from api.protocols.origin.edge_status import describe_edges
from api.protocols.origin.registry import read_edges
from api.protocols.origin.schema import EdgeAdded, EdgeList, NewEdge
from api.protocols.origin.token import EdgeToken, hash_secret, new_edge_secret
from api.runtime.openapi.operations import described
from cluster.config import Config
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.edges import AddEdge, RemoveEdge


def edges_blueprint(
    meta: Metadata, config: Config, new_token: Callable[[str, tuple[str, ...]], Awaitable[EdgeToken]]
) -> Blueprint:
    """Return the routes that list, register and remove edge caches."""
    blueprint = Blueprint("edges", __name__)

    @blueprint.get("/edges")
    @described(action="trilith:ReadStatus", returns=EdgeList)
    async def list_edges() -> ResponseReturnValue:
        """List all edges, each with its latest status report."""
        found = await read_edges(MetaCalls(meta, until=begin_request("admin:ListEdges").deadline))
        return jsonify(EdgeList(describe_edges(found))), NO_STORE

    @blueprint.post("/edges")
    @described(body=NewEdge, returns=EdgeAdded, status=201)
    async def add_edge() -> ResponseReturnValue:
        """Register an edge, and return its token."""
        call, body = begin_request("admin:AddEdge"), await read_body(NewEdge, config.limits)
        call.notes.resource = f"/edges/{body.name}"
        token = await new_token(body.name, body.origins)
        # This commit has no idempotency key: a retried request generates a different secret for the edge cache, so it
        # must not receive the result of the first attempt.
        await commit(meta, AddEdge(token.name, hash_secret(token.secret)), call)
        return jsonify(EdgeAdded(token.name, token.to_text(), token.origins)), 201, NO_STORE

    @blueprint.delete("/edges/<name:name>")
    @described()
    async def remove_edge(name: str) -> ResponseReturnValue:
        """Remove an edge. Its token is rejected from the next request on."""
        call = begin_request("admin:RemoveEdge")
        await commit(meta, RemoveEdge(name), call, call.idempotency_key("RemoveEdge", "", "", name))
        return "", 204

    return blueprint


async def create_token(
    listener: Callable[[], ObjectPortListener],
    status: Callable[[], Awaitable[StatusFacts]],
    name: str,
    urls: tuple[str, ...],
) -> EdgeToken:
    """Return a token with a new secret, for an edge or a standby. Without `urls`, it has the cluster's addresses."""
    if len(urls) > ORIGINS_MAX:
        raise Refused(
            "InvalidArgument",
            f"a token can have at most {ORIGINS_MAX} origins, but {len(urls)} were specified",
        )
    own = await trio.to_thread.run_sync(listener)
    origins, is_fixed = tuple(map(validate_origin_url, urls)), True
    if not origins:
        facts = await status()
        hosts = [*(one.host for one in facts.members), *(one.host for one in facts.chunkds)]
        origins, is_fixed = await trio.to_thread.run_sync(origin_urls_for_token, own, hosts)
    certificates = await trio.to_thread.run_sync(certificate_for_edge_to_trust, own.ca_certificate or own.chain)
    return EdgeToken(name, new_edge_secret(), origins, certificates, is_fixed, requires_tls=True)
