"""What every view of the REST API uses: the current `request`, and the `services` of the API process."""

from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import cast

from werkzeug.local import LocalProxy

from api.core.access.authorizer import Authorizer
from api.core.access.bearer import Authenticator
from api.core.access.call import Call
from api.core.access.principal import Context, Principal
from api.core.operations.inventory.inventories import Inventories
from api.core.operations.jobs.jobs import Jobs
from api.core.operations.operations import Operations
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.permissions.links import Links
from api.protocols.rest.bodies import parse_json_body, read_small_body
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.digests import with_verified_body
from api.runtime.http.messages import Request
from api.runtime.http.quart_adapter import AdaptedRequest
from cluster.config import Config
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import DEFAULT_BUCKET

type SignatureAuthenticator = Callable[[Request], Awaitable[tuple[Principal, Request, Context]]]
"""A function that authenticates a request by its AWS signature. It returns the caller, the request with its verified
body, and the context for evaluating policy conditions."""

IN_DEFAULT_BUCKET = {"bucket": DEFAULT_BUCKET}
"""The `defaults` of the short paths that begin with `/objects`."""


@dataclass(frozen=True, slots=True)
class RestServices:
    """The components of an API process that the REST API calls."""

    config: Config
    operations: Operations
    access: BucketAccess
    authorizer: Authorizer
    authenticator: Authenticator
    authenticate_aws_signature: SignatureAuthenticator
    cursors: Cursors
    jobs: Jobs
    links: Links
    inventories: Inventories


class RestRequest(AdaptedRequest):
    """A request to the REST API. `api.protocols.rest.authorization` sets its attributes before the view runs.

    `bucket` and `key` are the decoded names that were authorized, or empty if the route has none. `context` is for
    additional authorization checks.
    """

    bucket: str
    key: str
    query: Mapping[str, str]
    call: Call
    context: Context
    read_object: ObjectName | None = None
    """The object that an authorized GET, HEAD or copy reads."""

    def __init__(self, message: Request, services: RestServices) -> None:
        super().__init__(message)
        self.services = services

    async def read_body(self, bytes_max: int, limit: str) -> bytes:
        """Read a small body into memory, and verify it against the digests in the headers.

        `limit` is the name of `bytes_max` in errors. Raises Refused (EntityTooLarge, InvalidDigest, BadDigest).
        """
        self.message = with_verified_body(self.message)
        body = await read_small_body(self.message, bytes_max, limit=limit)
        # The deadline of the message was extended if reading the body had to wait for memory.
        self.call.deadline = max(self.call.deadline, self.message.deadline)
        return body

    async def maybe_read_json[T](self, shape: type[T], what: str) -> T | None:
        """Decode the JSON body as `shape`, or return None if the body is empty. `what` describes the expected body in
        error messages."""
        body = await self.read_body(self.services.config.limits.json_body_bytes_max, "json_body_bytes_max")
        return parse_json_body(body, shape, what)

    async def read_json[T](self, shape: type[T], must_be: str, what: str = "") -> T:
        """Decode the required JSON body as `shape`. Raises Refused (MalformedJSON) if it is invalid or empty.

        `must_be` completes the message "it must be ..." for an empty body, and `what` describes the expected body in
        other errors.
        """
        body = await self.maybe_read_json(shape, what or f"a value {must_be}")
        if body is None:
            raise Refused("MalformedJSON", f"the body is empty; it must be {must_be}")
        return body


current_request = ContextVar[RestRequest]("rest_request")

request = cast("RestRequest", LocalProxy(current_request))
"""The request that is being handled."""

operations = cast("Operations", LocalProxy(current_request, "services.operations"))
"""The operations on the buckets and objects, for the API process that handles the request."""

services = cast("RestServices", LocalProxy(current_request, "services"))
"""The components of the API process that handles the request."""
