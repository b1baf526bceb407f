"""The REST API: a Quart application with one blueprint for each subject.

Each view declares its route, its permission and its OpenAPI description. `api.protocols.rest.authorization` runs before
every view, and every error becomes JSON. Paths are matched before they are percent-decoded, so a key is exactly the
decoded bytes after `/objects/`.
"""

from dataclasses import dataclass
from functools import cache

import trio
from werkzeug.exceptions import MethodNotAllowed, NotFound

from api.protocols.rest import (
    access,
    batches,
    bucket_snapshots,
    buckets,
    chunks,
    encryption,
    feeds,
    inventory,
    jobs,
    lifecycle,
    links,
    listings,
    locks,
    objects,
    quotas,
    replication,
    search,
    sharing,
    transactions,
    uploads,
    websites,
)
from api.protocols.rest.authorization import authorize_request, hide_missing_object
from api.protocols.rest.errors import error_response, no_route_error
from api.protocols.rest.request import RestRequest, RestServices, current_request, request
from api.runtime.http.messages import Request, Response
from api.runtime.http.quart_adapter import AdaptedQuart, AdaptedResponse, to_quart_response
from api.runtime.openapi.blueprint import openapi_blueprint, requested_operation
from cluster.errors import Refused, TrilithError
from trilith._protocol.schema import ErrorBody

_SUBJECTS_BY_TAG = {
    "objects": (objects, listings, search, locks, chunks, transactions, batches),
    "uploads": (uploads,),
    "buckets": (
        buckets,
        access,
        links,
        sharing,
        quotas,
        encryption,
        lifecycle,
        replication,
        websites,
        feeds,
        inventory,
    ),
    "snapshots": (bucket_snapshots,),
    "jobs": (jobs,),
}
"""The modules with a `blueprint`, by the tag that groups their routes in the OpenAPI document."""

_DESCRIPTION = (
    "Manage the buckets and objects of a Trilith cluster. This API is served on the object port, by default 9000."
)


@dataclass(frozen=True, slots=True)
class RestDialect:
    """The REST API of one API process, with the interface that `api.router` requires."""

    services: RestServices

    async def handle(self, message: Request) -> Response:
        """Handle a REST request. Errors are returned as responses, not raised."""
        with current_request.set(adapted := RestRequest(message, self.services)):
            return await rest_app().respond(adapted)

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """Return the JSON error response for a request that failed before it was dispatched."""
        del method, path
        return error_response(error, request_id)


@cache
def rest_app() -> AdaptedQuart:
    """Return the Quart application. It is built on first use, because many processes serve only S3."""
    app = AdaptedQuart()
    for tag, subjects in _SUBJECTS_BY_TAG.items():
        for subject in subjects:
            app.register_blueprint(subject.blueprint, name_prefix=tag)
    app.register_blueprint(
        openapi_blueprint("Trilith REST API", _DESCRIPTION, ErrorBody, "Needs `{}`.".format, ("Idempotency-Key",))
    )

    @app.before_request
    async def authorize() -> AdaptedResponse | None:
        refusal = await authorize_request(current := current_request.get(), requested_operation())
        if current.message.is_staged:
            await trio.lowlevel.cancel_shielded_checkpoint()
        return None if refusal is None else to_quart_response(refusal)

    @app.errorhandler(NotFound)
    @app.errorhandler(MethodNotAllowed)
    @app.errorhandler(TrilithError)
    async def respond_with_error(error: Exception) -> AdaptedResponse:
        if not isinstance(error, TrilithError):
            advice = "paths begin with /objects or /buckets"
            if request.path.startswith("/buckets/"):
                advice = "an object is at /buckets/BUCKET/objects/KEY, and /openapi.json lists all paths"
            error = no_route_error(request.message, getattr(error, "valid_methods", ()), advice)
        elif isinstance(error, Refused):
            error = await hide_missing_object(request, error)
        return to_quart_response(error_response(error, request.message.request_id))

    return app
